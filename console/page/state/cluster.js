// The workloads of a namespace, or of all, with their traffic.

import { get, now } from '../api/client.js';
import { APPLICATIONS, APPS, BATCH, CORE, GATEWAY, NARU, NETWORKING, TELEMETRY, apiPath, withQuery } from '../api/paths.js';
import { keyOf } from '../model/collections.js';
import { toController, toCronJob, toGateway, toHttpRoute, toIngress, toPod, toService, toWarning } from '../model/objects.js';
import { toQueue } from '../model/queues.js';
import { buildRows } from '../model/rows.js';
import { intervalStart, summarize } from '../model/traffic.js';
import { buildWorkloads } from '../model/workloads.js';
import { useMemo } from '../ui.js';
import { useGet, usePoll } from './poll.js';
import { useWatches } from './watches.js';

/**
 * Returns undefined while loading, and then:
 * - `workloads`, an array. Each has `traffic` if a node has a record of it. `byKey` also has the Jobs of CronJobs.
 * - `pods`, `queues`, and `warnings` by uid.
 * - `telemetry`: `{ end, unreachableNodes }`, or `telemetryError`.
 * - `loadedAt`, `hasLeader`, and `error` if the data is stale.
 * - `podsError` and `statusError` if the user may not read pods, or the states of applications.
 */
export function useCluster(namespace) {
  const path = (group, resource) => apiPath(group, namespace, resource);
  const lists = useWatches({
    pods: [path(CORE, 'pods'), toPod],
    queues: [path(APPLICATIONS, 'queues'), toQueue],
    cronJobs: [path(BATCH, 'cronjobs'), toCronJob],
    deployments: [path(APPS, 'deployments'), toController('Deployment')],
    statefulSets: [path(APPS, 'statefulsets'), toController('StatefulSet')],
    daemonSets: [path(APPS, 'daemonsets'), toController('DaemonSet')],
    jobs: [path(BATCH, 'jobs'), toController('Job')],
    services: [path(CORE, 'services'), toService],
    ingresses: [path(NETWORKING, 'ingresses'), toIngress],
    gateways: [path(GATEWAY, 'gateways'), toGateway],
    httpRoutes: [path(GATEWAY, 'httproutes'), toHttpRoute],
    warnings: [withQuery(path(CORE, 'events'), { fieldSelector: 'type=Warning' }), toWarning],
  });
  const telemetryPath = path(TELEMETRY, 'workloads');
  const telemetry = usePoll(telemetryPath, 2000, (signal) => loadTraffic(telemetryPath, signal));
  const status = useGet(path(NARU, 'status'), 2000);
  const objects = useMemo(() => lists && fromLists(lists), [lists]);
  const joined = useMemo(() => objects && buildRows(objects, telemetry.data, status.data?.items), [objects, telemetry.data, status.data]);
  if (!lists || !(status.data || status.error)) return undefined;
  const loadTimes = [status.loadedAt, telemetry.loadedAt].filter(Boolean);
  return {
    workloads: joined.rows,
    byKey: joined.byKey,
    pods: lists.pods.items,
    queues: lists.queues.items,
    warnings: objects.warnings,
    telemetry: telemetry.data,
    telemetryError: telemetry.error,
    loadedAt: loadTimes.length > 0 ? Math.min(...loadTimes) : undefined,
    hasLeader: status.data?.hasLeader ?? true,
    statusError: status.error?.isLasting ? status.error : undefined,
    error: [status, telemetry, ...Object.values(lists)].find(({ error }) => error && !error.isLasting)?.error,
    podsError: lists.pods.error?.isLasting ? lists.pods.error : undefined,
  };
}

function fromLists({ deployments, statefulSets, daemonSets, jobs, cronJobs, ...others }) {
  const built = buildWorkloads({
    controllers: [deployments, statefulSets, daemonSets, jobs].flatMap(({ items }) => items),
    ...Object.fromEntries(Object.entries(others).map(([name, { items }]) => [name, items])),
  });
  return { ...built, cronJobs: cronJobs.items, seesPods: !others.pods.error?.isLasting };
}

async function loadTraffic(path, signal) {
  const end = intervalStart(now());
  const { items, unreachableNodes = [] } = await get(path, signal);
  const byKey = new Map();
  for (const { metadata, intervals = [], calls = [], routes = [] } of items) {
    const traffic = { ...summarize(intervals, end), metadata, intervals, calls, routes };
    byKey.set(keyOf(metadata.namespace, metadata.name), traffic);
  }
  return { end, byKey, unreachableNodes };
}
