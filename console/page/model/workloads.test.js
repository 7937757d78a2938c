import assert from 'node:assert/strict';
import { test } from 'node:test';

import { toController, toGateway, toHttpRoute, toIngress, toPod, toService, toWarning } from './objects.js';
import { buildWorkloads } from './workloads.js';

const metadata = (name, more) => ({ uid: name, namespace: 'shop', name, ...more });
const spec = { containers: [{ name: 'app', image: 'web:v1' }] };
const labels = { app: 'web', 'pod-template-hash': 'abc' };

const deployment = (replicas, status, annotations) =>
  toController('Deployment')({
    metadata: metadata('web', { annotations }),
    spec: { replicas, template: { metadata: { labels: { app: 'web' } }, spec } },
    status,
  });

function pod(status, name = 'web-abc-1') {
  const ownerReferences = [{ controller: true, kind: 'ReplicaSet', name: 'web-abc' }];
  return toPod({ metadata: metadata(name, { labels, ownerReferences }), spec, status });
}

const readyPod = pod({ conditions: [{ type: 'Ready', status: 'True' }] }, 'web-abc-0');
const podWith = (state, lastState) => pod({ containerStatuses: [{ ...spec.containers[0], state, lastState }] });

function web(objects) {
  const none = { controllers: [deployment(1)], pods: [], services: [], ingresses: [], gateways: [], httpRoutes: [], warnings: [] };
  const { workloads } = buildWorkloads({ ...none, ...objects });
  assert.equal(workloads.size, 1);
  return workloads.get('shop/deployment.web');
}

function check(objects, state, reason) {
  const workload = web(objects);
  assert.deepEqual([workload.state, workload.reason], [state, reason]);
}

test('zero replicas are asleep only with an idle timeout', () => {
  const sleeps = { 'autoscaling.naru.dev/idle-timeout': '30s' };
  check({ controllers: [deployment(0)] }, 'stopped');
  check({ controllers: [deployment(0, {}, sleeps)] }, 'asleep');
  check({ controllers: [deployment(1, { readyReplicas: 1 }, sleeps)], pods: [readyPod] }, 'awake');
});

test('one sentence says why a workload is not ready', () => {
  check({ pods: [podWith({ waiting: { reason: 'ContainerCreating' } })] }, 'starting', 'Container app is starting');
  const message = 'Back-off pulling image "web:v1": ErrImagePull: failed to pull web:v1: not found';
  const pulling = podWith({ waiting: { reason: 'ImagePullBackOff', message } });
  check({ pods: [pulling] }, 'failing', 'Image web:v1 cannot be pulled: not found');
  const crashing = podWith({ waiting: { reason: 'CrashLoopBackOff' } }, { terminated: { exitCode: 134, message: 'trap\nframe' } });
  check(
    { controllers: [deployment(2, { readyReplicas: 1 })], pods: [readyPod, crashing] },
    'degraded',
    'Container app keeps restarting; it exited with code 134: trap',
  );
  for (const message of ['working\nError: no broker\n', 'working\nError: no broker\n  at main\n\nNode.js v22\n']) {
    const exited = podWith({ terminated: { exitCode: 1, message } });
    check({ pods: [exited] }, 'failing', 'Container app exited with code 1: Error: no broker');
  }
  const unscheduled = pod({ conditions: [{ type: 'PodScheduled', status: 'False', message: 'Insufficient cpu' }] });
  check({ pods: [unscheduled] }, 'failing', 'No node can take the pod: Insufficient cpu');
  const conditions = [{ type: 'ReplicaFailure', status: 'True', message: 'exceeded quota' }];
  check({ controllers: [deployment(1, { conditions })] }, 'failing', 'Pods cannot be created: exceeded quota');
});

test('an event explains a pod whose status does not, until it is ready', () => {
  const warning = (uid) => toWarning({ metadata: {}, involvedObject: { uid }, message: 'Readiness probe failed' });
  const warnings = ['web-abc-0', 'web-abc-1'].map(warning);
  check({ pods: [podWith({ running: {} })], warnings }, 'failing', 'The pod is not ready: Readiness probe failed');
  check({ controllers: [deployment(1, { readyReplicas: 1 })], pods: [readyPod], warnings }, 'ready');
});

test('an evicted pod that was replaced is no problem', () => {
  const evicted = pod({ phase: 'Failed', reason: 'Evicted' });
  check({ controllers: [deployment(1, { readyReplicas: 1 })], pods: [readyPod, evicted] }, 'ready');
});

test('a user who may list only pods still sees their workload', () => {
  check({ controllers: [], pods: [readyPod] }, 'ready');
});

const service = (name, selector, status) =>
  toService({ metadata: metadata(name), spec: { selector, clusterIP: '10.0.0.7', ports: [{ protocol: 'TCP', port: 80 }] }, status });

test('the most public address comes first', () => {
  const paths = [{ path: '/cart', backend: { service: { name: 'web' } } }];
  const ingress = { tls: [{ hosts: ['example.com'] }], rules: [{ host: 'example.com', http: { paths } }] };
  const gateway = { spec: { listeners: [{ protocol: 'HTTP', port: 8080 }] }, status: { addresses: [{ value: 'fd00::1' }] } };
  const route = { parentRefs: [{ name: 'edge' }], rules: [{ backendRefs: [{ name: 'web' }] }] };
  const { addresses } = web({
    services: [service('web', { app: 'web' }), service('canary', { app: 'web', track: 'canary' }), service('manual')],
    ingresses: [toIngress({ metadata: metadata('web'), spec: ingress })],
    gateways: [toGateway({ metadata: metadata('edge'), ...gateway })],
    httpRoutes: [toHttpRoute({ metadata: metadata('web'), spec: route })],
  });
  assert.deepEqual(addresses.map(({ href, via }) => `${via} ${href}`), [
    'Ingress web https://example.com/cart',
    'HTTPRoute web http://[fd00::1]:8080',
    'Service web http://10.0.0.7',
  ]);
});

test('a route of another namespace gives no address', () => {
  const backendRefs = [{ name: 'web', namespace: metadata('web').namespace }];
  const spec = { parentRefs: [{ name: 'none' }], hostnames: ['login.example'], rules: [{ backendRefs }] };
  const httpRoutes = [toHttpRoute({ metadata: { ...metadata('web'), namespace: 'other' }, spec })];
  const { addresses } = web({ services: [service('web', { app: 'web' })], httpRoutes });
  assert.deepEqual(addresses.map(({ via }) => via), ['Service web']);
});

test('a host that is not a plain name gets no link', () => {
  const status = { loadBalancer: { ingress: [{ hostname: 'example.com@evil.example' }] } };
  assert.equal(web({ services: [service('web', { app: 'web' }, status)] }).addresses[0].href, undefined);
});

test('an address that cannot work gets no link', () => {
  const linkOf = (port) => {
    const spec = { selector: { app: 'web' }, clusterIP: '127.96.0.7', ports: [{ protocol: 'TCP', port }] };
    return web({ services: [toService({ metadata: metadata('web'), spec })] }).addresses[0].href;
  };
  assert.deepEqual([80, 8080].map(linkOf), [undefined, 'http://127.96.0.7:8080']);
  const spec = { parentRefs: [{ name: 'unreadable' }], hostnames: ['web.example'], rules: [{ backendRefs: [{ name: 'web' }] }] };
  const { addresses } = web({ services: [service('web', { app: 'web' })], httpRoutes: [toHttpRoute({ metadata: metadata('web'), spec })] });
  assert.deepEqual([addresses[0].text, addresses[0].href], ['http://web.example', undefined]);
});
