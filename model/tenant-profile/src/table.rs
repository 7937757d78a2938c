//! The profile's decisions. To allow a field, first find out what it makes the node or the control plane do.

use naru_model::pod::{DEFAULT_SCHEDULER, ISOLATED_HANDLER};

use crate::rule::{ObjectRules, Rule, Rule::*};

/// The longest grace period of a tenant's pod.
pub const MAX_GRACE_SECONDS: i64 = 300;
const MAX_USER: i64 = 2_147_483_647;

/// The resources that a tenant may create and change.
pub const RESOURCES: &[&str] = &[
    "applications.naru.dev",
    "backendtlspolicies.gateway.networking.k8s.io",
    "configmaps",
    "cronjobs.batch",
    "deployments.apps",
    "events",
    "events.events.k8s.io",
    "grpcroutes.gateway.networking.k8s.io",
    "horizontalpodautoscalers.autoscaling",
    "httproutes.gateway.networking.k8s.io",
    "ingresses.networking.k8s.io",
    "jobs.batch",
    "leases.coordination.k8s.io",
    "localsubjectaccessreviews.authorization.k8s.io",
    "networkpolicies.networking.k8s.io",
    "persistentvolumeclaims",
    "poddisruptionbudgets.policy",
    "pods",
    "queues.naru.dev",
    "referencegrants.gateway.networking.k8s.io",
    "replicasets.apps",
    "replicationcontrollers",
    "rolebindings.rbac.authorization.k8s.io",
    "roles.rbac.authorization.k8s.io",
    "secrets",
    "serviceaccounts",
    "services",
    "statefulsets.apps",
];

const fn rules(name: &'static str, fields: &'static [(&'static str, Rule)]) -> ObjectRules {
    ObjectRules { name, fields }
}

pub(crate) const SERVICE_SPEC: ObjectRules = rules(
    "ServiceSpec",
    &[
        (
            "externalName internalTrafficPolicy ipFamilies ipFamilyPolicy publishNotReadyAddresses \
             selector sessionAffinity trafficDistribution",
            Any,
        ),
        ("ports", Object(&SERVICE_PORT)),
        ("sessionAffinityConfig", Object(&SESSION_AFFINITY_CONFIG)),
        // The other types take ports of the hosts.
        ("type", OneOf(&["ClusterIP", "ExternalName"])),
        // A chosen address could be one that the clients of a deleted Service still use.
        ("clusterIP clusterIPs", OneOf(&["None"])),
        (
            "allocateLoadBalancerNodePorts externalIPs externalTrafficPolicy healthCheckNodePort \
             loadBalancerClass loadBalancerIP loadBalancerSourceRanges",
            Refused,
        ),
    ],
);

const SERVICE_PORT: ObjectRules = rules(
    "ServicePort",
    &[("appProtocol name port targetPort", Any), ("protocol", OneOf(&["TCP", "UDP"])), ("nodePort", Refused)],
);

const SESSION_AFFINITY_CONFIG: ObjectRules =
    rules("SessionAffinityConfig", &[("clientIP", Object(&CLIENT_IP_CONFIG))]);

const CLIENT_IP_CONFIG: ObjectRules = rules("ClientIPConfig", &[("timeoutSeconds", Any)]);

pub(crate) const POD_SPEC: ObjectRules = rules(
    "PodSpec",
    &[
        (
            "activeDeadlineSeconds automountServiceAccountToken enableServiceLinks hostname \
             hostnameOverride nodeSelector overhead preemptionPolicy priority priorityClassName \
             restartPolicy serviceAccount serviceAccountName setHostnameAsFQDN shareProcessNamespace \
             subdomain",
            Any,
        ),
        ("affinity", Object(&AFFINITY)),
        ("containers initContainers", Object(&CONTAINER)),
        ("dnsConfig", Object(&POD_DNS_CONFIG)),
        ("hostAliases", Object(&HOST_ALIAS)),
        ("imagePullSecrets", Object(&LOCAL_OBJECT_REFERENCE)),
        ("os", Object(&POD_OS)),
        ("readinessGates", Object(&POD_READINESS_GATE)),
        ("resources", Object(&RESOURCE_REQUIREMENTS)),
        ("schedulingGates", Object(&POD_SCHEDULING_GATE)),
        ("securityContext", Object(&POD_SECURITY_CONTEXT)),
        ("tolerations", Object(&TOLERATION)),
        ("topologySpreadConstraints", Object(&TOPOLOGY_SPREAD_CONSTRAINT)),
        ("volumes", Object(&VOLUME)),
        ("terminationGracePeriodSeconds", Range(0, MAX_GRACE_SECONDS)),
        // The other policies use name servers outside the closed network.
        ("dnsPolicy", OneOf(&["ClusterFirst", "ClusterFirstWithHostNet"])),
        // With `false`, the standard `restricted` allows root.
        ("hostUsers", OneOf(&["true"])),
        // A worker process for each pod would use up the node's workers.
        ("runtimeClassName", Except(ISOLATED_HANDLER)),
        ("schedulerName", OneOf(&[DEFAULT_SCHEDULER])),
        // It bypasses the scheduler, and with it taints and cordons.
        ("nodeName", Refused),
        // They have no limits, and no quota counts them.
        ("ephemeralContainers", Refused),
        ("evictionResponders hostIPC hostNetwork hostPID resourceClaims schedulingGroup", Refused),
    ],
);

const AFFINITY: ObjectRules = rules(
    "Affinity",
    &[
        ("nodeAffinity", Object(&NODE_AFFINITY)),
        ("podAffinity", Object(&POD_AFFINITY)),
        ("podAntiAffinity", Object(&POD_ANTI_AFFINITY)),
    ],
);

const NODE_AFFINITY: ObjectRules = rules(
    "NodeAffinity",
    &[
        ("preferredDuringSchedulingIgnoredDuringExecution", Object(&PREFERRED_SCHEDULING_TERM)),
        ("requiredDuringSchedulingIgnoredDuringExecution", Object(&NODE_SELECTOR)),
    ],
);

const PREFERRED_SCHEDULING_TERM: ObjectRules =
    rules("PreferredSchedulingTerm", &[("weight", Any), ("preference", Object(&NODE_SELECTOR_TERM))]);

const NODE_SELECTOR_TERM: ObjectRules =
    rules("NodeSelectorTerm", &[("matchExpressions matchFields", Object(&NODE_SELECTOR_REQUIREMENT))]);

const NODE_SELECTOR_REQUIREMENT: ObjectRules =
    rules("NodeSelectorRequirement", &[("key operator values", Any)]);

const NODE_SELECTOR: ObjectRules =
    rules("NodeSelector", &[("nodeSelectorTerms", Object(&NODE_SELECTOR_TERM))]);

const POD_AFFINITY: ObjectRules = rules(
    "PodAffinity",
    &[
        ("preferredDuringSchedulingIgnoredDuringExecution", Object(&WEIGHTED_POD_AFFINITY_TERM)),
        ("requiredDuringSchedulingIgnoredDuringExecution", Object(&POD_AFFINITY_TERM)),
    ],
);

const WEIGHTED_POD_AFFINITY_TERM: ObjectRules =
    rules("WeightedPodAffinityTerm", &[("weight", Any), ("podAffinityTerm", Object(&POD_AFFINITY_TERM))]);

const POD_AFFINITY_TERM: ObjectRules = rules(
    "PodAffinityTerm",
    &[
        ("matchLabelKeys mismatchLabelKeys topologyKey", Any),
        ("labelSelector", Object(&LABEL_SELECTOR)),
        // Terms about other namespaces would find their pods, or keep them off nodes.
        ("namespaces", OwnNamespace),
        ("namespaceSelector", Refused),
    ],
);

const LABEL_SELECTOR: ObjectRules = rules(
    "LabelSelector",
    &[("matchLabels", Any), ("matchExpressions", Object(&LABEL_SELECTOR_REQUIREMENT))],
);

const LABEL_SELECTOR_REQUIREMENT: ObjectRules =
    rules("LabelSelectorRequirement", &[("key operator values", Any)]);

const POD_ANTI_AFFINITY: ObjectRules = rules(
    "PodAntiAffinity",
    &[
        ("preferredDuringSchedulingIgnoredDuringExecution", Object(&WEIGHTED_POD_AFFINITY_TERM)),
        ("requiredDuringSchedulingIgnoredDuringExecution", Object(&POD_AFFINITY_TERM)),
    ],
);

const CONTAINER: ObjectRules = rules(
    "Container",
    &[
        (
            "args command image imagePullPolicy name restartPolicy stdin stdinOnce \
             terminationMessagePath terminationMessagePolicy tty workingDir",
            Any,
        ),
        ("env", Object(&ENV_VAR)),
        ("envFrom", Object(&ENV_FROM_SOURCE)),
        ("lifecycle", Object(&LIFECYCLE)),
        ("livenessProbe readinessProbe startupProbe", Object(&PROBE)),
        ("ports", Object(&CONTAINER_PORT)),
        ("resizePolicy", Object(&CONTAINER_RESIZE_POLICY)),
        ("resources", Object(&RESOURCE_REQUIREMENTS)),
        ("restartPolicyRules", Object(&CONTAINER_RESTART_RULE)),
        ("securityContext", Object(&SECURITY_CONTEXT)),
        ("volumeMounts", Object(&VOLUME_MOUNT)),
        ("volumeDevices", Refused),
    ],
);

const ENV_VAR: ObjectRules = rules("EnvVar", &[("name value", Any), ("valueFrom", Object(&ENV_VAR_SOURCE))]);

const ENV_VAR_SOURCE: ObjectRules = rules(
    "EnvVarSource",
    &[
        ("configMapKeyRef", Object(&CONFIG_MAP_KEY_SELECTOR)),
        ("fieldRef", Object(&OBJECT_FIELD_SELECTOR)),
        ("fileKeyRef", Object(&FILE_KEY_SELECTOR)),
        ("resourceFieldRef", Object(&RESOURCE_FIELD_SELECTOR)),
        ("secretKeyRef", Object(&SECRET_KEY_SELECTOR)),
    ],
);

const CONFIG_MAP_KEY_SELECTOR: ObjectRules = rules("ConfigMapKeySelector", &[("key name optional", Any)]);

const OBJECT_FIELD_SELECTOR: ObjectRules = rules("ObjectFieldSelector", &[("apiVersion fieldPath", Any)]);

const FILE_KEY_SELECTOR: ObjectRules = rules("FileKeySelector", &[("key optional path volumeName", Any)]);

const RESOURCE_FIELD_SELECTOR: ObjectRules =
    rules("ResourceFieldSelector", &[("containerName divisor resource", Any)]);

const SECRET_KEY_SELECTOR: ObjectRules = rules("SecretKeySelector", &[("key name optional", Any)]);

const ENV_FROM_SOURCE: ObjectRules = rules(
    "EnvFromSource",
    &[
        ("prefix", Any),
        ("configMapRef", Object(&CONFIG_MAP_ENV_SOURCE)),
        ("secretRef", Object(&SECRET_ENV_SOURCE)),
    ],
);

const CONFIG_MAP_ENV_SOURCE: ObjectRules = rules("ConfigMapEnvSource", &[("name optional", Any)]);

const SECRET_ENV_SOURCE: ObjectRules = rules("SecretEnvSource", &[("name optional", Any)]);

const LIFECYCLE: ObjectRules =
    rules("Lifecycle", &[("stopSignal", Any), ("postStart preStop", Object(&LIFECYCLE_HANDLER))]);

const LIFECYCLE_HANDLER: ObjectRules = rules(
    "LifecycleHandler",
    &[
        ("exec", Object(&EXEC_ACTION)),
        ("httpGet", Object(&HTTP_GET_ACTION)),
        ("sleep", Object(&SLEEP_ACTION)),
        ("tcpSocket", Object(&TCP_SOCKET_ACTION)),
    ],
);

const EXEC_ACTION: ObjectRules = rules("ExecAction", &[("command", Any)]);

const HTTP_GET_ACTION: ObjectRules = rules(
    "HTTPGetAction",
    &[
        ("path port protocol scheme", Any),
        ("httpHeaders", Object(&HTTP_HEADER)),
        // The node makes the request, so another host would be outside the closed network.
        ("host", Refused),
    ],
);

const HTTP_HEADER: ObjectRules = rules("HTTPHeader", &[("name value", Any)]);

const SLEEP_ACTION: ObjectRules = rules("SleepAction", &[("seconds", Any)]);

const TCP_SOCKET_ACTION: ObjectRules = rules("TCPSocketAction", &[("port", Any), ("host", Refused)]);

const PROBE: ObjectRules = rules(
    "Probe",
    &[
        ("failureThreshold initialDelaySeconds periodSeconds successThreshold timeoutSeconds", Any),
        ("exec", Object(&EXEC_ACTION)),
        ("grpc", Object(&GRPC_ACTION)),
        ("httpGet", Object(&HTTP_GET_ACTION)),
        ("tcpSocket", Object(&TCP_SOCKET_ACTION)),
        ("terminationGracePeriodSeconds", Range(0, MAX_GRACE_SECONDS)),
    ],
);

const GRPC_ACTION: ObjectRules = rules("GRPCAction", &[("mode port service", Any)]);

const CONTAINER_PORT: ObjectRules = rules(
    "ContainerPort",
    &[("containerPort name", Any), ("protocol", OneOf(&["TCP", "UDP"])), ("hostIP hostPort", Refused)],
);

const CONTAINER_RESIZE_POLICY: ObjectRules =
    rules("ContainerResizePolicy", &[("resourceName restartPolicy", Any)]);

const RESOURCE_REQUIREMENTS: ObjectRules = rules(
    "ResourceRequirements",
    &[
        // A tenant's quota counts no others.
        ("limits requests", Keys(&["cpu", "memory", "ephemeral-storage"])),
        ("claims", Refused),
    ],
);

const CONTAINER_RESTART_RULE: ObjectRules = rules(
    "ContainerRestartRule",
    &[("action", Any), ("exitCodes", Object(&CONTAINER_RESTART_RULE_ON_EXIT_CODES))],
);

const CONTAINER_RESTART_RULE_ON_EXIT_CODES: ObjectRules =
    rules("ContainerRestartRuleOnExitCodes", &[("operator values", Any)]);

const SECURITY_CONTEXT: ObjectRules = rules(
    "SecurityContext",
    &[
        ("readOnlyRootFilesystem runAsGroup", Any),
        ("appArmorProfile", Object(&APP_ARMOR_PROFILE)),
        ("capabilities", Object(&CAPABILITIES)),
        ("seLinuxOptions", Object(&SE_LINUX_OPTIONS)),
        ("seccompProfile", Object(&SECCOMP_PROFILE)),
        ("runAsUser", Range(1, MAX_USER)),
        ("runAsNonRoot", OneOf(&["true"])),
        ("procMount", OneOf(&["Default"])),
        ("allowPrivilegeEscalation privileged windowsOptions", Refused),
    ],
);

const APP_ARMOR_PROFILE: ObjectRules =
    rules("AppArmorProfile", &[("type", OneOf(&["RuntimeDefault"])), ("localhostProfile", Refused)]);

const CAPABILITIES: ObjectRules =
    rules("Capabilities", &[("drop", Any), ("add", OneOf(&["NET_BIND_SERVICE"]))]);

const SE_LINUX_OPTIONS: ObjectRules = rules("SELinuxOptions", &[("level role type user", Refused)]);

const SECCOMP_PROFILE: ObjectRules = rules(
    "SeccompProfile",
    &[
        ("type", OneOf(&["RuntimeDefault"])),
        // A profile on the node may be weaker than the default.
        ("localhostProfile", Refused),
    ],
);

const VOLUME_MOUNT: ObjectRules = rules(
    "VolumeMount",
    &[
        ("mountPath name readOnly recursiveReadOnly subPath subPathExpr", Any),
        ("mountPropagation", OneOf(&["None"])),
        ("bindMountOptions", Refused),
    ],
);

const POD_DNS_CONFIG: ObjectRules = rules(
    "PodDNSConfig",
    &[("searches", Any), ("options", Object(&POD_DNS_CONFIG_OPTION)), ("nameservers", Refused)],
);

const POD_DNS_CONFIG_OPTION: ObjectRules = rules("PodDNSConfigOption", &[("name value", Any)]);

const HOST_ALIAS: ObjectRules = rules("HostAlias", &[("hostnames ip", Any)]);

const LOCAL_OBJECT_REFERENCE: ObjectRules = rules("LocalObjectReference", &[("name", Any)]);

const POD_OS: ObjectRules = rules(
    "PodOS",
    &[
        // With `windows`, the standard `restricted` demands neither seccomp nor dropped capabilities.
        ("name", OneOf(&["linux"])),
    ],
);

const POD_READINESS_GATE: ObjectRules = rules("PodReadinessGate", &[("conditionType", Any)]);

const POD_SCHEDULING_GATE: ObjectRules = rules("PodSchedulingGate", &[("name", Any)]);

const POD_SECURITY_CONTEXT: ObjectRules = rules(
    "PodSecurityContext",
    &[
        ("fsGroup fsGroupChangePolicy runAsGroup supplementalGroups supplementalGroupsPolicy", Any),
        ("appArmorProfile", Object(&APP_ARMOR_PROFILE)),
        ("seLinuxOptions", Object(&SE_LINUX_OPTIONS)),
        ("seccompProfile", Object(&SECCOMP_PROFILE)),
        ("sysctls", Object(&SYSCTL)),
        ("runAsUser", Range(1, MAX_USER)),
        ("runAsNonRoot", OneOf(&["true"])),
        ("seLinuxChangePolicy windowsOptions", Refused),
    ],
);

const SYSCTL: ObjectRules = rules(
    "Sysctl",
    &[
        ("value", Any),
        (
            "name",
            OneOf(&[
                "net.ipv4.ip_local_port_range",
                "net.ipv4.ip_unprivileged_port_start",
                "net.ipv4.tcp_keepalive_intvl",
                "net.ipv4.tcp_keepalive_probes",
                "net.ipv4.tcp_keepalive_time",
            ]),
        ),
    ],
);

const TOLERATION: ObjectRules = rules(
    "Toleration",
    &[
        ("effect operator tolerationSeconds value", Any),
        // A toleration without a key matches every taint.
        ("key", Required(&["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"])),
    ],
);

const TOPOLOGY_SPREAD_CONSTRAINT: ObjectRules = rules(
    "TopologySpreadConstraint",
    &[
        (
            "matchLabelKeys maxSkew minDomains nodeAffinityPolicy nodeTaintsPolicy topologyKey \
             whenUnsatisfiable",
            Any,
        ),
        ("labelSelector", Object(&LABEL_SELECTOR)),
    ],
);

const VOLUME: ObjectRules = rules(
    "Volume",
    &[
        ("name", Any),
        ("configMap", Object(&CONFIG_MAP_VOLUME_SOURCE)),
        ("downwardAPI", Object(&DOWNWARD_API_VOLUME_SOURCE)),
        ("emptyDir", Object(&EMPTY_DIR_VOLUME_SOURCE)),
        ("ephemeral", Object(&EPHEMERAL_VOLUME_SOURCE)),
        ("image", Object(&IMAGE_VOLUME_SOURCE)),
        ("persistentVolumeClaim", Object(&PERSISTENT_VOLUME_CLAIM_VOLUME_SOURCE)),
        ("projected", Object(&PROJECTED_VOLUME_SOURCE)),
        ("secret", Object(&SECRET_VOLUME_SOURCE)),
        (
            "awsElasticBlockStore azureDisk azureFile cephfs cinder csi fc flexVolume flocker \
             gcePersistentDisk gitRepo glusterfs hostPath iscsi nfs photonPersistentDisk portworxVolume \
             quobyte rbd scaleIO storageos vsphereVolume",
            Refused,
        ),
    ],
);

const CONFIG_MAP_VOLUME_SOURCE: ObjectRules = rules(
    "ConfigMapVolumeSource",
    &[("defaultMode defaultUser name optional", Any), ("items", Object(&KEY_TO_PATH))],
);

const KEY_TO_PATH: ObjectRules = rules("KeyToPath", &[("key mode path user", Any)]);

const DOWNWARD_API_VOLUME_SOURCE: ObjectRules = rules(
    "DownwardAPIVolumeSource",
    &[("defaultMode defaultUser", Any), ("items", Object(&DOWNWARD_API_VOLUME_FILE))],
);

const DOWNWARD_API_VOLUME_FILE: ObjectRules = rules(
    "DownwardAPIVolumeFile",
    &[
        ("mode path user", Any),
        ("fieldRef", Object(&OBJECT_FIELD_SELECTOR)),
        ("resourceFieldRef", Object(&RESOURCE_FIELD_SELECTOR)),
    ],
);

const EMPTY_DIR_VOLUME_SOURCE: ObjectRules =
    rules("EmptyDirVolumeSource", &[("mode sizeLimit", Any), ("medium", OneOf(&["Memory"]))]);

const EPHEMERAL_VOLUME_SOURCE: ObjectRules =
    rules("EphemeralVolumeSource", &[("volumeClaimTemplate", Object(&PERSISTENT_VOLUME_CLAIM_TEMPLATE))]);

const PERSISTENT_VOLUME_CLAIM_TEMPLATE: ObjectRules = rules(
    "PersistentVolumeClaimTemplate",
    &[("metadata", Object(&OBJECT_META)), ("spec", Object(&PERSISTENT_VOLUME_CLAIM_SPEC))],
);

const OBJECT_META: ObjectRules = rules(
    "ObjectMeta",
    &[
        ("annotations labels", Any),
        (
            "creationTimestamp deletionGracePeriodSeconds deletionTimestamp finalizers generateName \
             generation managedFields name namespace ownerReferences resourceVersion selfLink uid",
            Refused,
        ),
    ],
);

pub(crate) const PERSISTENT_VOLUME_CLAIM_SPEC: ObjectRules = rules(
    "PersistentVolumeClaimSpec",
    &[
        ("accessModes storageClassName", Any),
        ("resources", Object(&VOLUME_RESOURCE_REQUIREMENTS)),
        ("volumeMode", OneOf(&["Filesystem"])),
        ("dataSource dataSourceRef selector volumeAttributesClassName volumeName", Refused),
    ],
);

const VOLUME_RESOURCE_REQUIREMENTS: ObjectRules =
    rules("VolumeResourceRequirements", &[("limits requests", Any)]);

const IMAGE_VOLUME_SOURCE: ObjectRules = rules("ImageVolumeSource", &[("pullPolicy reference", Any)]);

const PERSISTENT_VOLUME_CLAIM_VOLUME_SOURCE: ObjectRules =
    rules("PersistentVolumeClaimVolumeSource", &[("claimName readOnly", Any)]);

const PROJECTED_VOLUME_SOURCE: ObjectRules = rules(
    "ProjectedVolumeSource",
    &[("defaultMode defaultUser", Any), ("sources", Object(&VOLUME_PROJECTION))],
);

const VOLUME_PROJECTION: ObjectRules = rules(
    "VolumeProjection",
    &[
        ("clusterTrustBundle", Object(&CLUSTER_TRUST_BUNDLE_PROJECTION)),
        ("configMap", Object(&CONFIG_MAP_PROJECTION)),
        ("downwardAPI", Object(&DOWNWARD_API_PROJECTION)),
        ("secret", Object(&SECRET_PROJECTION)),
        ("serviceAccountToken", Object(&SERVICE_ACCOUNT_TOKEN_PROJECTION)),
        // The node would request certificates of any signer for the pod.
        ("podCertificate", Refused),
    ],
);

const CLUSTER_TRUST_BUNDLE_PROJECTION: ObjectRules = rules(
    "ClusterTrustBundleProjection",
    &[("name optional path signerName user", Any), ("labelSelector", Object(&LABEL_SELECTOR))],
);

const CONFIG_MAP_PROJECTION: ObjectRules =
    rules("ConfigMapProjection", &[("name optional", Any), ("items", Object(&KEY_TO_PATH))]);

const DOWNWARD_API_PROJECTION: ObjectRules =
    rules("DownwardAPIProjection", &[("items", Object(&DOWNWARD_API_VOLUME_FILE))]);

const SECRET_PROJECTION: ObjectRules =
    rules("SecretProjection", &[("name optional", Any), ("items", Object(&KEY_TO_PATH))]);

const SERVICE_ACCOUNT_TOKEN_PROJECTION: ObjectRules =
    rules("ServiceAccountTokenProjection", &[("audience expirationSeconds path user", Any)]);

const SECRET_VOLUME_SOURCE: ObjectRules = rules(
    "SecretVolumeSource",
    &[("defaultMode defaultUser optional secretName", Any), ("items", Object(&KEY_TO_PATH))],
);
