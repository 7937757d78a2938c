// The rows of the list and the nodes of the map. An application stands for its Deployments, and a CronJob for its Jobs.

import { applicationHealth } from './applications.js';
import { append, keyOf } from './collections.js';
import { withFailedRequests } from './health.js';
import { workloadId } from './objects.js';
import { summarize } from './traffic.js';
import { absentWorkload, newWorkload } from './workloads.js';

const MANAGED_BY = 'app.kubernetes.io/managed-by';
const INSTANCE = 'app.kubernetes.io/instance';

/**
 * Returns `{ rows, byKey }` for the result of `buildWorkloads`. `byKey` also has the workloads that are `parts` of a row.
 * Workloads of which only telemetry is left have no row, unless `seesPods` is false and so nothing else is known.
 */
export function buildRows({ workloads, applications, cronJobs, seesPods }, telemetry) {
  const byKey = new Map();
  for (const [key, workload] of workloads) {
    if (workload.state !== 'gone') byKey.set(key, withFailedRequests({ ...workload, traffic: telemetry?.byKey.get(key) }));
  }
  const jobs = new Map();
  for (const workload of byKey.values()) if (workload.kind === 'Job') append(jobs, workload.controller?.ownerUid, workload);
  const groups = [
    ...applicationRows(applications, byKey),
    ...cronJobs.map((cronJob) => cronJobRow(cronJob, jobs.get(cronJob.uid) ?? [])),
  ];
  const parts = new Set(groups.flatMap((group) => group.parts));
  for (const group of groups) byKey.set(group.key, { ...group, traffic: totalTraffic(group.parts, telemetry?.end) });
  for (const [key, traffic] of seesPods ? [] : (telemetry?.byKey ?? [])) {
    if (!byKey.has(key)) byKey.set(key, { ...absentWorkload(traffic.metadata.namespace, traffic.metadata.name), traffic });
  }
  return { rows: [...byKey.values()].filter((workload) => !parts.has(workload)), byKey };
}

const applicationName = ({ labels }) => (labels[MANAGED_BY] === 'naru-deploy' ? labels[INSTANCE] : undefined);

/** Labels also identify the applications of a user who may not list the kind. */
function applicationRows(applications, workloads) {
  const found = new Map(applications.map((application) => [keyOf(application.namespace, application.name), application]));
  const labelled = [...workloads.values()].filter(
    (workload) => workload.kind === 'Deployment' && applicationName(workload) === workload.name,
  );
  const all = [...applications, ...labelled.filter(({ namespace, name }) => !found.has(keyOf(namespace, name)))];
  return all.map(({ namespace, name }) => {
    const application = found.get(keyOf(namespace, name));
    const [stable, canary] = [name, `${name}-canary`]
      .map((track) => workloads.get(keyOf(namespace, workloadId('Deployment', track))))
      .map((workload) => (workload && applicationName(workload) === name ? workload : undefined));
    const parts = [stable, canary].filter(Boolean);
    const { controller, pods = [], ready = 0, desired = 0, addresses = [] } = stable ?? {};
    return {
      ...newWorkload(namespace, 'Application', name),
      ...applicationHealth(application, stable, canary),
      ...{ application, parts, controller, pods, ready, desired },
      telemetryId: stable?.id,
      containers: stable?.containers ?? [{ name: 'main', image: application.image }],
      services: parts.flatMap((part) => part.services),
      addresses: application?.address ? [application.address] : addresses,
      canary: canary && { workload: canary, version: application?.canaryVersion, percent: application?.canaryPercent },
    };
  });
}

/** Its pods, logs and health are those of its latest run. */
function cronJobRow(cronJob, jobs) {
  const parts = jobs.toSorted((one, other) => other.controller.createdAt - one.controller.createdAt);
  const [latest] = parts;
  const { controller, pods = [], ready = 0, desired = 0 } = latest ?? {};
  const isBetweenRuns = !latest || ['completed', 'stopped'].includes(latest.state);
  return {
    ...newWorkload(cronJob.namespace, 'CronJob', cronJob.name),
    ...{ cronJob, parts, controller, pods, ready, desired: isBetweenRuns ? 0 : desired },
    telemetryId: latest?.id,
    containers: cronJob.containers,
    state: isBetweenRuns ? (cronJob.isSuspended ? 'stopped' : 'scheduled') : latest.state,
    reason: latest?.reason,
  };
}

function totalTraffic(parts, end) {
  const records = parts.map((part) => part.traffic).filter(Boolean);
  if (records.length < 2) return records[0];
  const [intervals, calls, routes] = ['intervals', 'calls', 'routes'].map((field) => records.flatMap((record) => record[field]));
  return { ...summarize(intervals, end), intervals, calls, routes };
}
