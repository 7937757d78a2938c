// The rows of the list and the nodes of the map. An application's tracks stand for its Deployments, and a CronJob for its Jobs.

import { applicationRow, trackId } from './applications.js';
import { append, keyOf } from './collections.js';
import { summarize } from './traffic.js';
import { absentWorkload, newWorkload } from './workloads.js';

const MANAGED_BY = 'app.kubernetes.io/managed-by';

/**
 * Returns `{ rows, byKey }` for the result of `buildWorkloads`. `byKey` also has the Jobs of CronJobs. Without `statuses`, the
 * items of `naru status`, applications appear as Deployments. Workloads of which only telemetry is left have no row, unless
 * `seesPods` is false and so nothing else is known.
 */
export function buildRows({ workloads, cronJobs, seesPods }, telemetry, statuses) {
  const byKey = new Map();
  for (const [key, workload] of workloads) {
    if (workload.state !== 'gone' && !(statuses && isTrack(workload))) byKey.set(key, { ...workload, traffic: telemetry?.byKey.get(key) });
  }
  const jobs = new Map();
  for (const workload of byKey.values()) if (workload.kind === 'Job') append(jobs, workload.controller?.ownerUid, workload);
  const groups = cronJobs.map((cronJob) => cronJobRow(cronJob, jobs.get(cronJob.uid) ?? []));
  const parts = new Set(groups.flatMap((group) => group.parts));
  for (const group of groups) byKey.set(group.key, { ...group, traffic: totalTraffic(group.parts, telemetry?.end) });
  for (const status of statuses ?? []) {
    const key = keyOf(status.namespace, trackId(status.name, status.track));
    const deployment = [workloads.get(key)].find((found) => found && isTrack(found));
    const row = applicationRow(status, deployment, telemetry?.byKey.get(key), telemetry?.end);
    const canaryKey = keyOf(status.namespace, trackId(status.name, 'canary'));
    const ended = !workloads.get(canaryKey)?.controller && telemetry?.byKey.get(canaryKey);
    byKey.set(row.key, ended && row.traffic ? { ...row, traffic: withCallsOf(ended, row.traffic) } : row);
  }
  for (const [key, traffic] of seesPods ? [] : (telemetry?.byKey ?? [])) {
    if (!byKey.has(key)) byKey.set(key, { ...absentWorkload(traffic.metadata.namespace, traffic.metadata.name), traffic });
  }
  return { rows: [...byKey.values()].filter((workload) => !parts.has(workload)), byKey };
}

/** A canary that has ended has no row, so the map gives its calls to the application. */
const withCallsOf = ({ calls, routes }, traffic) => ({ ...traffic, calls: [...traffic.calls, ...calls], routes: [...traffic.routes, ...routes] });

/** Whether it is an application's Deployment, or the pods that a deleted one has left. */
const isTrack = ({ kind, labels, controller }) =>
  kind === 'Deployment' && labels[MANAGED_BY] === 'naru-deploy' && (!controller || Boolean(controller.ownerUid));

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
