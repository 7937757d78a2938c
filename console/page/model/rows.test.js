import assert from 'node:assert/strict';
import { test } from 'node:test';

import { grantOf, otherMembers } from './applications.js';
import { toController, toCronJob } from './objects.js';
import { buildRows } from './rows.js';
import { buildWorkloads } from './workloads.js';

const metadata = (name, more) => ({ uid: name, namespace: 'shop', name, ...more });
const OWN_LABELS = { 'app.kubernetes.io/managed-by': 'naru-deploy', 'app.kubernetes.io/instance': 'web' };

const deployment = (name, labels = OWN_LABELS) =>
  toController('Deployment')({
    metadata: metadata(name, { ownerReferences: [{ controller: true, uid: 'web' }] }),
    spec: { replicas: 1, template: { metadata: { labels } } },
    status: { readyReplicas: 1 },
  });
const status = (fields) => ({ namespace: 'shop', name: 'web', track: 'stable', state: 'running', warnings: [], otherProblems: [], ...fields });

/** `traffic` has the `[errors, requests]` of each interval, oldest first, by the name of a Deployment. */
function rows({ controllers = [deployment('web')], traffic = {}, statuses, ...others }) {
  const built = buildWorkloads({ controllers, pods: [], services: [], ingresses: [], gateways: [], httpRoutes: [], warnings: [] });
  const record = ([name, counts]) => {
    const intervals = counts.map(([errors, requests], index) => ({ start: index * 5, errors, requests }));
    return [`shop/deployment.${name}`, { metadata: metadata(`deployment.${name}`), intervals, calls: [name], routes: [] }];
  };
  const telemetry = { end: 100, byKey: new Map(Object.entries(traffic).map(record)) };
  return buildRows({ ...built, cronJobs: [], seesPods: true, ...others }, telemetry, statuses).rows;
}

const check = (objects, ...expected) =>
  assert.deepEqual(rows(objects).map(({ id, state, reason, notes }) => [id, state, reason, ...notes].filter(Boolean).join(' | ')), expected);

test('each track has the state that the API gives it, whatever its pods and requests say', () => {
  const statuses = [status({ state: 'stopped' }), status({ track: 'canary', state: 'failing', problem: 'why', warnings: ['note'] })];
  const objects = { controllers: ['web', 'web-canary'].map((name) => deployment(name)), traffic: { web: [[9, 9]] } };
  check({ ...objects, statuses }, 'application.web | stopped', 'deployment.web-canary | failing | why | note');
  check(objects, 'deployment.web | ready', 'deployment.web-canary | ready');
});

test("another's Deployment of the same name is not the application's", () => {
  check({ controllers: [deployment('web', {})], statuses: [status()] }, 'deployment.web | ready', 'application.web | running');
});

test("a version's traffic begins where the API says", () => {
  const [web] = rows({ traffic: { web: [[9, 9], [0, 1]] }, statuses: [status({ countedSince: '1970-01-01T00:00:05Z' })] });
  assert.deepEqual(web.traffic.intervals.map(({ start }) => start), [5]);
});

test('an application has the calls of a canary that has ended', () => {
  const objects = { traffic: { web: [[0, 1]], 'web-canary': [[0, 1]] }, statuses: [status()] };
  assert.deepEqual(rows(objects)[0].traffic.calls, ['web', 'web-canary']);
  assert.deepEqual(rows({ ...objects, controllers: ['web', 'web-canary'].map((name) => deployment(name)) })[0].traffic.calls, ['web']);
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
  const href = (url, isPublic) => rows({ statuses: [status({ url, isPublic })] })[0].addresses[0].href;
  assert.equal(href('http://web.localhost:8800', true), 'http://web.localhost:8800');
  assert.equal(href('http://web.shop', false), undefined);
  assert.equal(href('javascript://web', true), undefined);
});

test('the members of a project have one key and one namespace', () => {
  const others = [{ name: 'orders', project: 'abcd' }, { name: 'blog', project: 'ef01' }, { namespace: 'other', project: 'abcd' }];
  const all = rows({ statuses: [{ project: 'abcd' }, ...others, { name: 'one' }, { name: 'two' }].map(status) });
  assert.deepEqual(all.map((row) => otherMembers(row, all).map(({ name }) => name).join()), ['orders', 'web', '', '', '', '']);
});

test('an account of `naru access` names its user and its namespace', () => {
  const users = ['naru-access:kim.at.example.com.shop', 'shop:ci'].map((name) => `system:serviceaccount:${name}`);
  assert.deepEqual(users.map(grantOf), [{ who: 'kim@example.com', namespace: 'shop' }, undefined]);
});
