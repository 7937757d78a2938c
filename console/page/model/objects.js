// Reduces API objects to what the page shows, so that 10,000 pods take little memory.

import { podProblem } from './health.js';
import { sumResources } from './quantity.js';

const IDLE_TIMEOUT = 'autoscaling.naru.dev/idle-timeout';

/** The name of a workload in the telemetry API: `deployment.web`. */
export const workloadId = (kind, name) => `${kind.toLowerCase()}.${name}`;

export const condition = (object, type) => object.status?.conditions?.find((found) => found.type === type);

export const identity = ({ metadata: { uid, namespace, name, creationTimestamp } }) => ({
  uid,
  namespace,
  name,
  createdAt: Date.parse(creationTimestamp),
});

const containers = (spec) => (spec?.containers ?? []).map(({ name, image }) => ({ name, image }));

/** The workload of a pod. A Deployment's name is that of its ReplicaSet without the template's hash. */
function owner({ name, labels, ownerReferences }) {
  const controller = ownerReferences?.find((reference) => reference.controller);
  if (!controller) return { kind: 'Pod', name };
  const suffix = `-${labels?.['pod-template-hash']}`;
  return controller.kind === 'ReplicaSet' && controller.name.endsWith(suffix)
    ? { kind: 'Deployment', name: controller.name.slice(0, -suffix.length) }
    : { kind: controller.kind, name: controller.name };
}

export function toPod(pod) {
  const statuses = pod.status?.containerStatuses ?? [];
  return {
    ...identity(pod),
    owner: owner(pod.metadata),
    labels: pod.metadata.labels ?? {},
    node: pod.spec.nodeName,
    phase: pod.status?.phase,
    containers: containers(pod.spec),
    requests: sumResources(pod.spec.containers.map((container) => container.resources?.requests)),
    restarts: statuses.reduce((sum, status) => sum + status.restartCount, 0),
    isReady: condition(pod, 'Ready')?.status === 'True',
    isFinished: ['Succeeded', 'Failed'].includes(pod.status?.phase),
    isTerminating: Boolean(pod.metadata.deletionTimestamp),
    problem: podProblem(pod),
  };
}

/** For Deployments, StatefulSets, DaemonSets and Jobs. The items of a list do not name their kind. */
export const toController = (kind) => (object) => {
  const { metadata, spec, status = {} } = object;
  const isTrue = (type) => condition(object, type)?.status === 'True';
  const failure = ['ReplicaFailure', 'Failed'].find(isTrue);
  return {
    ...identity(object),
    kind,
    ownerUid: metadata.ownerReferences?.find((reference) => reference.controller)?.uid,
    labels: spec.template.metadata?.labels ?? {},
    selector: spec.selector?.matchLabels ?? {},
    containers: containers(spec.template.spec),
    desired: spec.suspend ? 0 : (spec.replicas ?? status.desiredNumberScheduled ?? (status.active || 1)),
    ready: status.readyReplicas ?? status.numberReady ?? status.ready ?? 0,
    idleTimeout: metadata.annotations?.[IDLE_TIMEOUT],
    isComplete: isTrue('Complete'),
    hasFailed: isTrue('Failed'),
    failure: failure && condition(object, failure).message,
  };
};

export const toCronJob = (cronJob) => ({
  ...identity(cronJob),
  schedule: [cronJob.spec.schedule, cronJob.spec.timeZone].filter(Boolean).join(' '),
  isSuspended: Boolean(cronJob.spec.suspend),
  containers: containers(cronJob.spec.jobTemplate.spec?.template?.spec),
});

export const toService = (service) => ({
  ...identity(service),
  selector: Object.entries(service.spec.selector ?? {}),
  ports: (service.spec.ports ?? []).filter((port) => port.protocol === 'TCP'),
  clusterIP: service.spec.clusterIP === 'None' ? undefined : service.spec.clusterIP,
  loadBalancer: loadBalancerAddress(service),
});

function loadBalancerAddress({ status }) {
  const ingress = status?.loadBalancer?.ingress?.[0];
  return ingress?.ip ?? ingress?.hostname;
}

export const toIngress = (ingress) => ({
  ...identity(ingress),
  spec: ingress.spec,
  address: loadBalancerAddress(ingress),
});

export const toGateway = (gateway) => ({
  ...identity(gateway),
  listeners: gateway.spec.listeners,
  address: gateway.status?.addresses?.[0]?.value,
});

export const toHttpRoute = (route) => ({ ...identity(route), spec: route.spec });

export const toWarning = (event) => ({
  about: event.involvedObject.uid,
  reason: event.reason,
  message: event.message,
  at: Date.parse(event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp),
});
