# The objects of the sweep that `tests/tests/api/kinds.yaml` has not: one of every other kind that can be made.
apiVersion: v1
kind: ConfigMap
metadata: {name: sweep}
data: {a: b}
binaryData: {c: ZA==}
---
apiVersion: v1
kind: Namespace
metadata: {name: sweep-once}
---
apiVersion: v1
kind: Node
metadata: {name: sweep-node}
spec: {unschedulable: true}
---
apiVersion: v1
kind: Pod
metadata: {name: sweep}
spec:
  schedulerName: nobody
  containers:
  - {name: c, image: sweep, resources: {requests: {cpu: 1m}}}
---
apiVersion: v1
kind: Secret
metadata: {name: sweep}
stringData: {a: b}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: sweep}
---
apiVersion: apps/v1
kind: ControllerRevision
metadata: {name: sweep}
revision: 1
data: {a: 1}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sweep}
spec:
  replicas: 0
  selector: {matchLabels: {app: sweep}}
  template:
    metadata: {labels: {app: sweep}}
    spec: {containers: [{name: c, image: sweep}]}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: sweep}
spec:
  replicas: 0
  selector: {matchLabels: {app: sweep}}
  template:
    metadata: {labels: {app: sweep}}
    spec: {containers: [{name: c, image: sweep}]}
---
apiVersion: autoscaling/v1
kind: HorizontalPodAutoscaler
metadata: {name: sweep}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: nothing}
  maxReplicas: 2
  targetCPUUtilizationPercentage: 50
---
apiVersion: events.k8s.io/v1
kind: Event
metadata: {name: sweep.1}
eventTime: "2026-01-02T03:04:05.000006Z"
type: Normal
action: Sweeping
reason: Swept
reportingController: example.com/sweeper
reportingInstance: sweeper-1
regarding: {kind: ConfigMap, name: sweep, namespace: sweep}
note: nothing is left
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: sweep}
rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: sweep}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: sweep}
subjects: [{kind: User, name: sweeper, apiGroup: rbac.authorization.k8s.io}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: sweep}
spec:
  reinvocationPolicy: Never
  failurePolicy: Ignore
  matchConstraints:
    resourceRules: [{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [nothing]}]
  mutations:
  - patchType: ApplyConfiguration
    applyConfiguration: {expression: 'Object{metadata: Object.metadata{labels: {"a": "b"}}}'}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: sweep}
spec: {policyName: sweep}
---
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: sweep}
spec:
  signerName: example.com/sweep
  usages: [client auth]
  request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIZE1JR0ZBZ0VBTUNNeERqQU1CZ05WQkFNTUJYTjNaV1Z3TVJFd0R3WURWUVFLREFoemQyVmxjR1Z5Y3pCWgpNQk1HQnlxR1NNNDlBZ0VHQ0NxR1NNNDlBd0VIQTBJQUJOQW5Fek5jVUFqaFJDYkRrT2JTRmdDZy9iUnh6YlMwCm51Q3ZJbVVQRDVKNUY0Wm5PeWl5cUtQdjg5Yi9nd3dlUi95b2ozczVnNEhaRVhTSTJ1UzVBSnlnQURBS0JnZ3EKaGtqT1BRUURBZ05IQURCRUFpQUhBdXM3TEpTeG9LdUNnOEFEaW5RcVpvM3JUblhyTitNWG5BSUdRMEtEcHdJZwpVUVBXTG9taHFUQkRWcmhKUW1LcXUrY1ZZdUR3YTR5cmNPWDQrWmcxcDZzPQotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K
---
apiVersion: certificates.k8s.io/v1
kind: ClusterTrustBundle
metadata: {name: sweep}
spec:
  trustBundle: |
    -----BEGIN CERTIFICATE-----
    MIIBdzCCAR2gAwIBAgIUXTXwtSmb0QoXMlrbS9IV/IaOEGAwCgYIKoZIzj0EAwIw
    EDEOMAwGA1UEAwwFc3dlZXAwIBcNMjYxMTIyMDg1NTExWhgPMjEwOTAxMTEwODU1
    MTFaMBAxDjAMBgNVBAMMBXN3ZWVwMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE
    0CcTM1xQCOFEJsOQ5tIWAKD9tHHNtLSe4K8iZQ8PknkXhmc7KLKoo+/z1v+DDB5H
    /KiPezmDgdkRdIja5LkAnKNTMFEwHQYDVR0OBBYEFIov7WaUXAtgkm8ncfZ8TDB1
    WA0HMB8GA1UdIwQYMBaAFIov7WaUXAtgkm8ncfZ8TDB1WA0HMA8GA1UdEwEB/wQF
    MAMBAf8wCgYIKoZIzj0EAwIDSAAwRQIgHKeu0/m0b/pMWl4yKUBYP4J6BfQOj3H8
    /Z+rt3o98M4CIQD4w9actxCQmdDZtOIcBaWHhV1G4O9FiqfrY4UC19RMGg==
    -----END CERTIFICATE-----
---
apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata: {name: sweep}
spec:
  deviceSelector: {driver: gpu.example.com}
  taint: {key: sweep, effect: NoSchedule}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: brooms.sweep.example.com}
spec:
  group: sweep.example.com
  scope: Namespaced
  names: {plural: brooms, kind: Broom}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.nothing.example.com}
spec:
  group: nothing.example.com
  version: v1
  groupPriorityMinimum: 100
  versionPriority: 10
  service: {name: nothing, namespace: sweep}
  insecureSkipTLSVerify: true
---
apiVersion: authentication.k8s.io/v1
kind: SelfSubjectReview
---
apiVersion: authentication.k8s.io/v1
kind: TokenReview
spec: {token: nobody's}
---
apiVersion: authorization.k8s.io/v1
kind: LocalSubjectAccessReview
spec: {user: sweeper, resourceAttributes: {namespace: sweep, verb: get, resource: pods}}
---
apiVersion: authorization.k8s.io/v1
kind: SelfSubjectAccessReview
spec: {resourceAttributes: {namespace: sweep, verb: get, resource: pods}}
---
apiVersion: authorization.k8s.io/v1
kind: SelfSubjectRulesReview
spec: {namespace: sweep}
---
apiVersion: authorization.k8s.io/v1
kind: SubjectAccessReview
spec: {user: sweeper, nonResourceAttributes: {path: /healthz, verb: get}}
