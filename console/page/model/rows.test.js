import assert from 'node:assert/strict';
import { test } from 'node:test';

import { authorName, toApplication } from './applications.js';
import { toController, toCronJob } from './objects.js';
import { buildRows } from './rows.js';
import { buildWorkloads } from './workloads.js';

const metadata = (name, more) => ({ uid: name, namespace: 'shop', name, ...more });
const OWN_LABELS = { 'app.kubernetes.io/managed-by': 'naru-deploy', 'app.kubernetes.io/instance': 'web' };

const deployment = (name, labels = OWN_LABELS) =>
  toController('Deployment')({
    metadata: metadata(name),
    spec: { replicas: 1, template: { metadata: { labels } } },
    status: { readyReplicas: 1 },
  });
const application = (status, spec) => toApplication({ metadata: metadata('web'), spec, status });
const unmet = (type, reason) => ({ type, status: 'False', reason, message: 'text' });

/** `traffic` has the `[errors, requests]` of each interval, oldest first, by the name of a Deployment. */
function rows({ controllers = [deployment('web')], traffic = {}, ...others }) {
  const built = buildWorkloads({ controllers, pods: [], services: [], ingresses: [], gateways: [], httpRoutes: [], warnings: [] });
  const record = ([name, counts]) => {
    const intervals = counts.map(([errors, requests], index) => ({ start: index * 5, errors, requests }));
    return [`shop/deployment.${name}`, { metadata: metadata(`deployment.${name}`), intervals, calls: [], routes: [] }];
  };
  const telemetry = { end: 100, byKey: new Map(Object.entries(traffic).map(record)) };
  return buildRows({ ...built, applications: [], cronJobs: [], seesPods: true, ...others }, telemetry).rows;
}

const check = (objects, ...expected) =>
  assert.deepEqual(rows(objects).map(({ id, state, reason, notes }) => [id, state, reason, ...notes].filter(Boolean).join(' | ')), expected);

test('an application is one row with its canary, also where the kind cannot be listed', () => {
  const objects = { controllers: ['web', 'web-canary'].map((name) => deployment(name)), traffic: { web: [[0, 9]], 'web-canary': [[0, 1]] } };
  check(objects, 'application.web | ready');
  const [web, ...others] = rows({ ...objects, applications: [application({ canaryVersion: 4, canaryPercent: 10 })] });
  assert.deepEqual([others, web.canary.version, web.canary.percent, web.traffic.requests], [[], 4, 10, 10]);
  assert.equal(web.telemetryId, 'deployment.web');
});

test("another's Deployment of the same name is not the application's", () => {
  const applications = [application({ conditions: [unmet('Ready', 'Refused')] })];
  check({ controllers: [deployment('web', {})], applications }, 'deployment.web | ready', 'application.web | failing | text');
});

test('the latest requests decide about health', () => {
  check({ traffic: { web: [[0, 900], [9, 10]] } }, 'application.web | failing | 9 of its last 10 requests have failed');
  check({ traffic: { web: [[900, 900], [0, 10]] } }, 'application.web | ready');
  check({ traffic: { web: [[0, 20], [1, 1]] } }, 'application.web | ready');
  check(
    { controllers: ['web', 'web-canary'].map((name) => deployment(name)), traffic: { web: [[0, 90]], 'web-canary': [[10, 10]] } },
    'application.web | degraded | Canary: 10 of its last 10 requests have failed',
  );
});

test('a failed version and a failed certificate leave the state alone', () => {
  const history = [{ number: 2, message: 'it exited', version: {} }];
  const conditions = [unmet('Ready', 'VersionFailed'), unmet('CertificateReady', 'CertificateFailed')];
  check(
    { applications: [application({ version: 1, desiredVersion: 2, history, conditions })] },
    'application.web | ready | Version 2 did not start, so version 1 stays: it exited | Certificate: text',
  );
  check({ applications: [application({ version: 1, conditions: [unmet('Ready', 'SecretsFailed')] })] }, 'application.web | degraded | text');
  check({ controllers: [], applications: [application()] }, 'application.web | starting | Waiting for pods');
});

test('a deleted workload has no row, unless telemetry is all that the user may see', () => {
  const objects = { controllers: [], traffic: { web: [[0, 1]] } };
  check(objects);
  check({ ...objects, seesPods: false }, 'deployment.web | gone');
});

test('a CronJob stands for its Jobs, and has the health of the latest', () => {
  const cronJobs = [toCronJob({ metadata: metadata('report'), spec: { schedule: '@daily', jobTemplate: {} } })];
  const job = (day, type) =>
    toController('Job')({
      metadata: metadata(`report-${day}`, { creationTimestamp: `2026-01-0${day}`, ownerReferences: [{ controller: true, uid: 'report' }] }),
      spec: { template: {} },
      status: { conditions: [{ type, status: 'True' }] },
    });
  check({ cronJobs, controllers: [] }, 'cronjob.report | scheduled');
  check({ cronJobs, controllers: [job(1, 'Failed'), job(2, 'Complete')] }, 'cronjob.report | scheduled');
  check({ cronJobs, controllers: [job(2, 'Failed'), job(1, 'Complete')] }, 'cronjob.report | failing | The job has failed');
});

test('only a public URL is a link', () => {
  assert.equal(application({ url: 'http://web.localhost:8800' }).address.href, 'http://web.localhost:8800');
  assert.equal(application({ url: 'http://web.shop' }, { expose: 'Private' }).address.href, undefined);
  assert.equal(application({ url: 'javascript://web' }).address.href, undefined);
});

test('the history names variables without their values', () => {
  const image = (digit) => `registry/shop/web@sha256:${digit.repeat(64)}`;
  const first = { image: image('a'), env: { GONE: 'hidden', KEY: 'hidden', SAME: 'hidden' } };
  const env = { KEY: 'hidden too', NEW: 'hidden', SAME: 'hidden' };
  const second = { image: image('b'), env, limits: { memory: '64Mi' }, commit: `${'c'.repeat(40)}-dirty` };
  const { history } = application({ history: [{ number: 1, version: first }, { number: 2, version: second }] });
  assert.equal(history[0].changes.join(', '), 'image web@bbbbbbbbbbbb, removed GONE, changed KEY, added NEW, memory limit');
  assert.equal(history[0].commit, 'cccccccccccc-dirty');
  assert.doesNotMatch(JSON.stringify(history), /hidden/);
});

test('authors have the names to which access was granted', () => {
  const users = ['naru-access:kim.at.example.com.shop', 'naru-access:ci.shop', 'shop:ci'].map((name) => `system:serviceaccount:${name}`);
  assert.deepEqual(users.map(authorName), ['kim@example.com', 'ci', 'system:serviceaccount:shop:ci']);
});
