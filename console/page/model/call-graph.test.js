import assert from 'node:assert/strict';
import { test } from 'node:test';

import { buildCallGraph, nodeTitle } from './call-graph.js';

const workload = (name, services, ...calls) => ({
  key: `shop/deployment.${name}`,
  namespace: 'shop',
  name,
  services,
  traffic: { requests: 1, routes: [], calls: calls.map(([peerKind, peer, requests]) => ({ peerKind, peer, requests })) },
});

function check(workloads, limit, expected) {
  const { edges, alone, omitted } = buildCallGraph(workloads, () => true, limit);
  const lines = edges.map(({ from, to, requests }) => `${from.name} > ${to.name} ${requests}`);
  assert.deepEqual([...lines, ...alone.map(({ name }) => name), omitted], expected);
}

test('a Service is drawn only if it does not stand for one workload', () => {
  const front = workload('front', [], ['service', 'shop/api', 7]);
  const [blue, green] = ['blue', 'green'].map((name) => workload(name, ['shop/api']));
  check([front, blue, workload('idle', [])], 9, ['front > blue 7', 'idle', 0]);
  check([front, blue, green], 9, ['api > blue 0', 'api > green 0', 'front > api 7', 0]);
});

test('beyond the limit, the busiest edges stay', () => {
  check([workload('front', [], ['host', 'a:80', 1], ['host', 'b:80', 5])], 1, ['front > b:80 5', 1]);
});

test('workloads share a key-value store of one name, but not a SQLite database', () => {
  const calls = [['keyValue', 'shared', 1], ['sql', 'default', 1], ['sql', 'db:5432', 1]];
  const { nodes } = buildCallGraph(['a', 'b'].map((name) => workload(name, [], ...calls)), () => true, 9);
  assert.deepEqual(nodes.map(({ name }) => name).sort(), ['a', 'b', 'db:5432', 'default', 'default', 'shared']);
});

test('an application has its queues, and each box has a title of its own', () => {
  const shop = workload('shop', [], ['keyValue', 'shop', 1], ['sql', 'default', 1], ['blob', 'default', 1]);
  shop.traffic.routes.push({ peerKind: 'route', peer: 'HTTPRoute shop/shop' });
  const queues = ['shop.mail', 'other.jobs'].map((name) => ({ uid: name, namespace: 'shop', name, schedules: [] }));
  const { nodes } = buildCallGraph([{ ...shop, kind: 'Application' }], () => true, 9, queues);
  assert.deepEqual(nodes.map(nodeTitle).sort(), ['Blobs default', 'Database default', 'Key-value shop', 'Queue mail', 'Route shop', 'shop']);
});
