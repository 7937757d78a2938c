apiVersion: v1
kind: ReplicationController
metadata: {name: old, labels: {app: old}}
spec:
  replicas: 0
  minReadySeconds: 1
  selector: {app: old}
  template:
    metadata: {labels: {app: old}}
    spec: {containers: [{name: c, image: hello:v1}]}
---
apiVersion: v1
kind: PodTemplate
metadata: {name: mould}
template:
  metadata: {labels: {app: mould}}
  spec: {containers: [{name: c, image: hello:v1}]}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  accessModes: [ReadWriteOnce, ReadOnlyMany]
  capacity: {storage: 5Gi}
  claimRef: {namespace: default, name: data}
  mountOptions: [noatime]
  storageClassName: fast
  csi:
    driver: csi.example.com
    volumeHandle: handle-1
    fsType: ext4
    volumeAttributes: {tier: gold}
    nodeStageSecretRef: {name: s, namespace: default}
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions: [{key: zone, operator: In, values: [a, b]}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 5Gi}, limits: {storage: 10Gi}}
  storageClassName: fast
  selector: {matchLabels: {tier: gold}}
  dataSourceRef: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: yesterday}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: few}
spec:
  hard: {pods: "40", requests.cpu: "8", limits.memory: 16Gi}
  scopeSelector:
    matchExpressions: [{scopeName: PriorityClass, operator: In, values: [high]}]
---
apiVersion: v1
kind: LimitRange
metadata: {name: bounds}
spec:
  limits:
  - type: Container
    max: {cpu: "2", memory: 1Gi}
    min: {cpu: 10m}
    default: {cpu: 500m, memory: 256Mi}
    defaultRequest: {cpu: 100m}
    maxLimitRequestRatio: {cpu: "10"}
  - type: PersistentVolumeClaim
    max: {storage: 100Gi}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  serviceName: db
  podManagementPolicy: Parallel
  ordinals: {start: 1}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 1}}
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - name: db
        image: hello:v1
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: logs}
spec:
  minReadySeconds: 3
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  selector: {matchLabels: {app: logs}}
  template:
    metadata: {labels: {app: logs}}
    spec:
      nodeSelector: {disk: fast}
      containers: [{name: c, image: hello:v1}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: count}
spec:
  suspend: false
  completionMode: Indexed
  completions: 3
  parallelism: 1
  backoffLimitPerIndex: 1
  maxFailedIndexes: 2
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 600
  managedBy: example.com/somebody
  podFailurePolicy:
    rules:
    - {action: FailIndex, onExitCodes: {containerName: c, operator: In, values: [3, 42]}}
    - {action: Ignore, onPodConditions: [{type: DisruptionTarget}]}
  successPolicy: {rules: [{succeededIndexes: "0,2", succeededCount: 1}]}
  template:
    spec:
      restartPolicy: Never
      containers: [{name: c, image: hello:v1}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: nightly}
spec:
  schedule: 0 3 * * 1-5
  timeZone: Europe/Berlin
  suspend: true
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 60
  jobTemplate:
    metadata: {labels: {app: nightly}}
    spec:
      backoffLimit: 2
      template:
        spec:
          restartPolicy: OnFailure
          containers: [{name: c, image: hello:v1}]
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  minReplicas: 2
  maxReplicas: 9
  metrics:
  - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 60}}}
  - type: Pods
    pods: {metric: {name: rps, selector: {matchLabels: {verb: GET}}}, target: {type: AverageValue, averageValue: "100"}}
  - type: External
    external: {metric: {name: queue}, target: {type: Value, value: "30"}}
  behavior:
    scaleDown: {stabilizationWindowSeconds: 60, policies: [{type: Percent, value: 10, periodSeconds: 30}]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec:
  minAvailable: 50%
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {app: web}}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: high}
value: 1000
preemptionPolicy: Never
description: more than others
---
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: wasm}
handler: spin
overhead: {podFixed: {memory: 16Mi}}
scheduling:
  nodeSelector: {wasm: "yes"}
  tolerations: [{key: wasm, operator: Exists, effect: NoSchedule}]
---
apiVersion: v1
kind: Service
metadata: {name: front, labels: {app: front}}
spec:
  selector: {app: front}
  sessionAffinity: ClientIP
  ports:
  - {name: http, port: 80, targetPort: web, appProtocol: http}
  - {name: dns, port: 53, protocol: UDP}
---
apiVersion: v1
kind: Endpoints
metadata: {name: outside}
subsets:
- addresses: [{ip: 192.0.2.7, hostname: far}]
  ports: [{port: 9000, name: http}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: outside-1, labels: {kubernetes.io/service-name: outside}}
addressType: IPv4
endpoints:
- addresses: [192.0.2.7]
  conditions: {ready: true, serving: true}
  hints: {forZones: [{name: a}]}
ports: [{name: http, port: 9000, protocol: TCP}]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: edge}
spec: {controller: example.com/edge}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: site}
spec:
  ingressClassName: edge
  defaultBackend: {service: {name: front, port: {number: 80}}}
  tls: [{hosts: [site.example.com], secretName: site-tls}]
  rules:
  - host: site.example.com
    http:
      paths:
      - {path: /api, pathType: Prefix, backend: {service: {name: front, port: {name: http}}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec:
  podSelector: {matchLabels: {app: nobody}}
  policyTypes: [Ingress, Egress]
  ingress:
  - from: [{namespaceSelector: {}}, {ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.128/25]}}]
    ports: [{protocol: TCP, port: 80, endPort: 90}]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: fast}
provisioner: csi.example.com
parameters: {tier: gold}
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: csi.example.com}
spec: {attachRequired: false, podInfoOnMount: true, volumeLifecycleModes: [Persistent, Ephemeral]}
---
apiVersion: storage.k8s.io/v1
kind: CSINode
metadata: {name: elsewhere}
spec:
  drivers: [{name: csi.example.com, nodeID: n1, topologyKeys: [zone], allocatable: {count: 4}}]
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: room}
storageClassName: fast
capacity: 100Gi
nodeTopology: {matchLabels: {zone: a}}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
metadata: {name: attached}
spec: {attacher: csi.example.com, nodeName: elsewhere, source: {persistentVolumeName: disk}}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: gold}
driverName: csi.example.com
parameters: {iops: "9000"}
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: leader}
spec: {holderIdentity: me, leaseDurationSeconds: 15, leaseTransitions: 1}
---
apiVersion: v1
kind: Event
metadata: {name: front.1}
involvedObject: {kind: Service, name: front, namespace: default}
reason: Told
message: by nobody
type: Normal
reportingComponent: example.com/teller
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: guards}
webhooks:
- name: guard.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  failurePolicy: Ignore
  timeoutSeconds: 3
  clientConfig: {service: {name: front, namespace: default, path: /check}}
  rules: [{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [nothing]}]
  matchConditions: [{name: never, expression: "false"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: painters}
webhooks:
- name: painter.example.com
  admissionReviewVersions: [v1]
  sideEffects: NoneOnDryRun
  failurePolicy: Ignore
  reinvocationPolicy: IfNeeded
  clientConfig: {url: "https://example.com/paint"}
  rules: [{apiGroups: [example.com], apiVersions: [v1], operations: ["*"], resources: [nothing/status]}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: few-replicas}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [apps], apiVersions: [v1], operations: [CREATE], resources: [deployments]}]
  variables: [{name: wanted, expression: object.spec.replicas}]
  validations: [{expression: variables.wanted < 100, message: too many, reason: Forbidden}]
  auditAnnotations: [{key: wanted, valueExpression: "string(variables.wanted)"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: few-replicas}
spec:
  policyName: few-replicas
  validationActions: [Audit]
  matchResources: {namespaceSelector: {matchLabels: {few: "yes"}}}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata: {name: slow}
spec:
  type: Limited
  limited:
    nominalConcurrencyShares: 5
    limitResponse: {type: Queue, queuing: {queues: 4, queueLengthLimit: 10, handSize: 2}}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: {name: slow}
spec:
  priorityLevelConfiguration: {name: slow}
  matchingPrecedence: 9000
  distinguisherMethod: {type: ByUser}
  rules:
  - subjects: [{kind: User, user: {name: nobody-in-particular}}]
    nonResourceRules: [{verbs: [get], nonResourceURLs: [/slow]}]
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpus}
spec:
  selectors: [{cel: {expression: 'device.driver == "gpu.example.com"'}}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: one-gpu}
spec:
  spec:
    devices: {requests: [{name: gpu, exactly: {deviceClassName: gpus, allocationMode: ExactCount, count: 1}}]}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaim
metadata: {name: gpu}
spec:
  devices:
    requests: [{name: gpu, exactly: {deviceClassName: gpus}}]
    constraints: [{requests: [gpu], matchAttribute: gpu.example.com/board}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: elsewhere-gpus}
spec:
  driver: gpu.example.com
  nodeName: elsewhere
  pool: {name: elsewhere, generation: 1, resourceSliceCount: 1}
  devices: [{name: gpu-0, attributes: {board: {string: b1}}, capacity: {memory: {value: 16Gi}}}]
---
apiVersion: networking.k8s.io/v1
kind: ServiceCIDR
metadata: {name: more}
spec: {cidrs: [198.51.100.0/24]}
---
apiVersion: networking.k8s.io/v1
kind: IPAddress
metadata: {name: 198.51.100.9}
spec: {parentRef: {resource: services, namespace: default, name: front}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: gather, labels: {part: "yes"}}
aggregationRule: {clusterRoleSelectors: [{matchLabels: {gather: "yes"}}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: gather}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: gather}
subjects: [{kind: Group, name: gatherers, apiGroup: rbac.authorization.k8s.io}]
---
apiVersion: certificates.k8s.io/v1
kind: PodCertificateRequest
metadata: {name: front}
spec:
  signerName: example.com/pods
  podName: front
  podUID: 1f3d2a5e-0000-4000-8000-000000000001
  serviceAccountName: default
  serviceAccountUID: 1f3d2a5e-0000-4000-8000-000000000002
  nodeName: elsewhere
  nodeUID: 1f3d2a5e-0000-4000-8000-000000000003
  maxExpirationSeconds: 7200
  unverifiedUserAnnotations: {example.com/tier: gold}
  stubPKCS10Request: MIG6MGICAQAwADBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABP6LsFv3OAPC2OnjGIzVr1OxS2PErqrc7QyOLyzvgc7tifo89jttVjxf+4fkI6atZa6dbTqSrZz/cYopdfO6IjygADAKBggqhkjOPQQDAgNIADBFAiEAwqpvriDVX9blxJJqlSHhEN6fj9dLwh99mWJSXQ71idgCIFfDuBdSbtsn1k7jEWtw7N4c4DqtmpvKHkobqjwukNpE
---
apiVersion: storagemigration.k8s.io/v1
kind: StorageVersionMigration
metadata: {name: cups}
spec: {resource: {group: example.com, resource: cups}}
