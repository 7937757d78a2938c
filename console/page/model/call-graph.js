// Who calls whom: a graph of workloads, routes, hosts and stores, from the calls that nodes have recorded.

import { append, keyOf } from './collections.js';
import { applicationQueues } from './queues.js';
import { compareText } from './text.js';

const PEER_KINDS = new Map([
  ['service', 'Service'],
  ['host', 'Host'],
  ['route', 'Route'],
  ['keyValue', 'Key-value store'],
  ['blob', 'Blob container'],
  ['sql', 'SQL database'],
  ['redis', 'Redis'],
  ['broker', 'Message broker'],
  ['other', 'Further peers'],
]);

/** Routes and stores are often named after their application, or `default`, so their titles also have their kind. */
const TITLE_PREFIXES = new Map([
  ['service', 'Service'],
  ['route', 'Route'],
  ['keyValue', 'Key-value'],
  ['blob', 'Blobs'],
  ['sql', 'Database'],
  ['queue', 'Queue'],
]);

export const nodeTitle = ({ kind, name }) => (TITLE_PREFIXES.has(kind) ? `${TITLE_PREFIXES.get(kind)} ${name}` : name);

/** Returns `{ key, kind, name, detail }` for the peer of a call by `workload`. */
export function describePeer({ peerKind, peer }, workload) {
  const label = PEER_KINDS.get(peerKind) ?? peerKind;
  const [, routeKind, peerNamespace, name] = /^(?:(\S+) )?([^/]+)\/(.+)$/.exec(peer) ?? [];
  if (name && (peerKind === 'service' || peerKind === 'route')) {
    return { key: `${peerKind} ${peer}`, kind: peerKind, name, detail: `${peerNamespace} · ${routeKind ?? label}` };
  }
  // The names of stores mean something else in each namespace, and those of SQLite databases and blobs in each workload.
  const isOwn = peerKind === 'blob' || (peerKind === 'sql' && !/[:/]/.test(peer));
  const scope = peerKind === 'host' ? '' : isOwn ? workload.key : workload.namespace;
  const detail = scope ? `${isOwn ? workload.name : scope} · ${label}` : label;
  return { key: `${peerKind} ${scope} ${peer}`, kind: peerKind, name: peer || 'Others', detail };
}

const workloadNode = (workload) => ({
  key: workload.key,
  kind: 'workload',
  name: workload.name,
  detail: workload.namespace,
  workload,
});

/**
 * Returns `{ nodes, edges, alone, omitted }` for workloads with their `traffic`. It has at most the `limit` busiest edges
 * and unconnected workloads, among those with a node that `isWanted`. The order is stable, so that the layout is.
 */
export function buildCallGraph(workloads, isWanted, limit, queues = []) {
  const backends = new Map();
  for (const workload of workloads) for (const service of workload.services) append(backends, service, workload);

  const edges = new Map();
  const connect = (from, to, { requests = 0, errors = 0 }) => {
    const key = keyOf(from.key, to.key);
    if (!edges.has(key)) edges.set(key, { key, from, to, requests: 0, errors: 0 });
    edges.get(key).requests += requests;
    edges.get(key).errors += errors;
  };
  const active = workloads.filter((workload) => workload.traffic);
  for (const workload of active) {
    const node = workloadNode(workload);
    for (const route of workload.traffic.routes) connect(describePeer(route, workload), node, route);
    for (const call of workload.traffic.calls) {
      const targets = (call.peerKind === 'service' && backends.get(call.peer)) || [];
      const peer = targets.length === 1 ? workloadNode(targets[0]) : describePeer(call, workload);
      connect(node, peer, call);
      // Nodes count calls by Service, so the share of each workload behind one is unknown.
      if (targets.length > 1) for (const target of targets.slice(0, limit)) connect(peer, workloadNode(target), {});
    }
  }
  // Nodes do not count deliveries by queue, so these edges have no numbers.
  for (const workload of active.filter(({ kind, application }) => kind === 'Application' && !application?.isCanary)) {
    for (const { uid, name, backlog } of applicationQueues(workload, queues).queues) {
      connect({ key: `queue ${uid}`, kind: 'queue', name, detail: `${workload.name} · ${backlog} waiting` }, workloadNode(workload), {});
    }
  }

  const wanted = [...edges.values()].filter(({ from, to }) => isWanted(from) || isWanted(to));
  const shown = wanted.sort((one, other) => other.requests - one.requests).slice(0, limit);
  const nodes = new Map(shown.flatMap(({ from, to }) => [from, to]).map((node) => [node.key, node]));
  const connected = new Set(wanted.flatMap(({ from, to }) => [from.key, to.key]));
  const alone = active
    .filter((workload) => workload.traffic.requests > 0 && !connected.has(workload.key))
    .sort((one, other) => other.traffic.requests - one.traffic.requests)
    .map(workloadNode)
    .filter(isWanted);
  const byKey = (one, other) => compareText(one.key, other.key);
  return {
    nodes: [...nodes.values()].sort(byKey),
    edges: shown.sort(byKey),
    alone: alone.slice(0, limit).sort(byKey),
    omitted: wanted.length - shown.length + Math.max(0, alone.length - limit),
  };
}
