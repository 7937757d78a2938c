// Compares the console with `naru status` and `naru history`, on applications of the scripted guest in the file `GUEST`.
// The steps build on each other. `COMMAND_GUEST` is a program that serves no HTTP, and `CLUSTER_PID` the cluster's process.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdir, writeFile } from 'node:fs/promises';
import { promisify } from 'node:util';

import { assertNoIncidents, eventually, follow, kubectl, open, request, row, runStory, see, startConsole, variable } from './console_browser.mjs';

/** @import { Page } from './console_browser.mjs' */
/**
 * The list of the tenant's workloads, and the history of `shop`.
 * @typedef {{ list: Page, history: Page }} Pages
 */

const GUEST = variable('GUEST');
const run = promisify(execFile);

/** @param {string[]} args */
const naru = async (...args) => (await run(variable('NARU'), args)).stdout.trim();

/**
 * Runs a command in the tenant's namespace.
 * @param {string[]} args
 */
const acme = (...args) => naru(...args, '-n', 'acme');

/** @type {(command: string, name?: string) => Promise<any[]>} */
const json = async (command, name = 'shop') => JSON.parse(await acme(command, name, '-o', 'json'));

/** @param {object} spec */
const patch = (spec) => kubectl('patch', '-n', 'acme', 'applications.naru.dev/shop', '--type=merge', '-p', JSON.stringify({ spec }));

/** @type {(page: Page, hash: string) => Promise<void>} */
const go = (page, hash) => page.goto(new URL(hash, page.url()).href);

/** @type {(scope: Page, selector: string) => Promise<string[]>} */
const texts = (scope, selector) => scope.locator(selector).allTextContents();

/**
 * Runs a script of the guest. Unlike browsers, Node.js may not resolve names under `.localhost`.
 * @type {(url: string, script: string) => Promise<string>}
 */
const call = (url, script) => request(`http://127.0.0.1:${new URL(url).port}`, '/', { host: new URL(url).host, 'x-script': script });

/**
 * Waits until the commands report these states of the tracks and of the newest versions, and the pages say the same as they do.
 * @type {(pages: Pages, tracks: string[], newestVersions: string[]) => Promise<any[]>}
 */
function agree({ list, history }, tracks, newestVersions) {
  return eventually(async () => {
    const rows = await json('status');
    assert.deepEqual(rows.map(({ state }) => state), tracks);
    for (const { track, state, version, problem, rolloutProblem } of rows) {
      const shown = row(list, track === 'canary' ? 'shop (canary)' : 'shop');
      assert.equal((await texts(shown, '.state .status')).join().toLowerCase(), state);
      const text = (await shown.allTextContents()).join();
      for (const part of [version && `version ${version}`, problem ?? rolloutProblem]) assert.ok(!part || text.includes(part), `${text} lacks ${part}`);
    }
    assert.equal(await row(list, 'shop (canary)').count(), tracks.length - 1);
    if (newestVersions.length === 0) return rows;
    const versions = (await json('history')).reverse();
    assert.deepEqual(versions.slice(0, newestVersions.length).map(({ state }) => state), newestVersions);
    const shown = await texts(history, '.rollouts li :is(h2, .status)');
    assert.deepEqual(shown.map((text) => text.toLowerCase()), versions.flatMap(({ version, state }) => [`version ${version}`, state]));
    return rows;
  });
}

/**
 * Sends traps until the track has failed requests in two of the nodes' intervals.
 * @type {(url: string, deployment: string) => Promise<void>}
 */
function keepFailing(url, deployment) {
  return eventually(async () => {
    await call(url, 'trap');
    const path = `/apis/telemetry.naru.dev/v1alpha1/namespaces/acme/workloads/deployment.${deployment}`;
    const { intervals } = JSON.parse(kubectl('get', '--raw', path));
    assert.ok(intervals.filter((/** @type {{ errors: number }} */ { errors }) => errors > 0).length >= 2);
  });
}

/** @type {(pages: Pages, url: string) => Promise<void>} */
async function aStoppedApplicationIsNotFailing(pages, url) {
  await agree(pages, ['running'], ['serving']);
  assert.match(await call(url, 'trap'), /^500/);
  await agree(pages, ['failing'], ['serving']);
  await see(row(pages.list, 'shop'), /for \d+ s or more/);
  // A task that is never scheduled keeps the application from being stopped.
  const hold = { spec: { schedulingGates: [{ name: 'example.com/hold' }] } };
  const labels = 'app.kubernetes.io/managed-by=naru-task,app.kubernetes.io/instance=shop';
  const restricted = { allowPrivilegeEscalation: false, capabilities: { drop: ['ALL'] }, runAsNonRoot: true, seccompProfile: { type: 'RuntimeDefault' } };
  const task = { spec: { ...hold.spec, containers: [{ name: 'task', image: 'task', securityContext: restricted }] } };
  kubectl('run', '-n', 'acme', 'task', '--image=task', `--labels=${labels}`, `--overrides=${JSON.stringify(task)}`);
  patch({ stopped: true, podTemplatePatch: hold });
  await agree(pages, ['stopping'], ['waiting', 'stopped']);
  kubectl('delete', 'pod', '-n', 'acme', 'task');
  await agree(pages, ['stopped'], ['waiting', 'stopped']);
}

/** @type {(pages: Pages, url: string) => Promise<void>} */
async function aRevertedVersionIsNotGood(pages, url) {
  patch({ stopped: false, podTemplatePatch: null, env: { STEP: 'fix' } });
  await eventually(async () => assert.equal(await call(url, 'env | STEP'), '200 fix'));
  await eventually(async () => {
    await call(url, 'path');
    assert.equal((await json('status'))[0].state, 'running');
  });
  await agree(pages, ['running'], ['serving', 'superseded', 'failing']);
  patch({ podTemplatePatch: { spec: { schedulingGates: [{ name: 'example.com/hold' }] } } });
  await agree(pages, ['starting'], ['starting', 'serving']);
  patch({ podTemplatePatch: null, env: { STEP: 'mistake' } });
  await agree(pages, ['running'], ['serving', 'superseded', 'good']);
  await acme('rollback', 'shop');
  await agree(pages, ['running'], ['serving', 'reverted', 'superseded', 'good']);
}

/** @type {(pages: Pages, url: string) => Promise<void>} */
async function aNewCanaryInheritsNoFailures(pages, url) {
  const canary = (/** @type {string} */ step) => acme('deploy', GUEST, '--app', 'shop', '--canary', '100', '--env', `STEP=${step}`);
  await canary('bad');
  await keepFailing(url, 'shop-canary');
  await agree(pages, ['running', 'failing'], ['canary', 'serving']);
  await canary('better');
  const [, { version, errors }] = await agree(pages, ['running', 'running'], ['canary', 'withdrawn', 'serving']);
  assert.equal(errors, 0);
  await follow(pages.list, 'shop (canary)');
  await eventually(async () => {
    await call(url, 'path');
    assert.ok((await json('status'))[1].requests > 0);
  });
  const { requests } = (await json('status'))[1];
  const figures = pages.list.locator('.tracks tr').filter({ hasText: `${version} · canary` });
  await eventually(async () => assert.deepEqual((await texts(figures, '.number')).slice(0, 3), ['100%', `${requests}`, '0']));
  await see(pages.list.locator('.chart').filter({ hasText: 'Errors' }), /^0%$/);
  assert.equal(await pages.list.locator('.last-trap').count(), 0);
  await pages.list.goBack();
  await acme('rollback', 'shop');
}

/** @type {(pages: Pages, url: string) => Promise<void>} */
async function theOtherStatesAgree(pages, url) {
  await call(url, 'wasi-kv | default | set | key | kept');
  await assert.rejects(acme('deploy', variable('COMMAND_GUEST'), '--app', 'shop', '--port', '9000'), /did not start/);
  await agree(pages, ['running'], ['failed']);
  await acme('rollback', 'shop');
  patch({ secrets: ['absent'], progressDeadlineSeconds: 1 });
  await agree(pages, ['degraded'], []);
  await see(row(pages.list, 'shop'), /for \d+ (s|min) or more/);
  patch({ secrets: null, progressDeadlineSeconds: null, idleTimeout: '1s' });
  await agree(pages, ['idle'], []);
  patch({ scaleToZero: true });
  await agree(pages, ['asleep'], []);
  await naru('tenant', 'suspend', 'acme');
  await agree(pages, ['suspended'], []);
  await naru('tenant', 'resume', 'acme');
  await acme('delete', 'shop');
  await agree(pages, ['deleted'], []);
}

/** Deploys a project whose members are `web` and `orders`. Returns the URL of `web`. */
async function deployProject() {
  const dir = `${variable('HOME')}/project`;
  for (const name of ['web', 'orders']) {
    await mkdir(`${dir}/${name}`, { recursive: true });
    await writeFile(`${dir}/${name}/naru.toml`, `name = '${name}'\n[build]\ncommand = 'cp ${GUEST} guest.wasm'\noutput = 'guest.wasm'\n`);
  }
  await writeFile(`${dir}/naru.toml`, "members = ['web', 'orders']\n");
  await run('sh', ['-ec', 'echo guest.wasm >.gitignore; git init -q; git add .; git -c user.name=Kim -c user.email=kim@example.com commit -qm first'], { cwd: dir });
  await naru('deploy', dir, '-n', 'default');
  return JSON.parse(await naru('status', 'web', '-o', 'json'))[0].url;
}

/** @type {(page: Page) => Promise<void>} */
async function aPercentileAboveTheLastBucketSaysSo(page) {
  await go(page, '#/workloads?namespace=default');
  await see(row(page, 'web').locator('.latency'), '> 10 s');
  assert.match(await naru('status', 'web'), / >10s /);
}

/** @type {(page: Page, url: string) => Promise<void>} */
async function theKeyboardFindsAWholeStackTraceAfterAFlood(page, url) {
  await call(url, 'trap');
  await call(url, 'repeat | 2100 | print | <b>line {}');
  await page.keyboard.type('/web.');
  await row(page, 'orders').waitFor({ state: 'detached' });
  await page.keyboard.press('Enter');
  await page.keyboard.press('Enter');
  await see(page.locator('.facts'), 'WebAssembly on wasmtime');
  assert.deepEqual(await texts(page, '.members a'), ['orders']);
  await eventually(async () => {
    await page.keyboard.press('Tab');
    assert.deepEqual(await texts(page, ':focus'), ['Logs']);
  });
  await page.keyboard.press('Enter');
  const log = page.getByRole('log');
  await see(log, '<b>line 2099');
  await page.keyboard.type('/script traps');
  const trace = /panicked at .*\nthe script traps\nnote: run with .*\n.*wasm trap: [^]*incoming-handler/;
  const isOnlyTrace = () => eventually(async () => assert.match((await texts(log, '.message'))[0], trace));
  await isOnlyTrace();
  await page.reload();
  await isOnlyTrace();
  assert.doesNotMatch(await log.innerText(), /line \d/);
}

/** @type {(page: Page) => Promise<void>} */
async function theLogHasATimeRange(page) {
  const log = page.getByRole('log');
  await go(page, '#/workloads/default/application.web/logs?search=absent');
  await see(log, 'No line matches');
  await page.getByLabel('Search the log').fill('');
  await see(log, '<b>line 2099');
  assert.doesNotMatch(await log.innerText(), /script traps/);
  await page.getByRole('button', { name: 'Show earlier lines' }).click();
  await see(log, 'the script traps');
  assert.doesNotMatch(await log.innerText(), /line 2099/);
  await page.getByLabel('To', { exact: true }).fill('2020-01-01T00:00');
  await see(log, 'No line matches');
  await page.getByLabel('Time').selectOption('Last hour');
  await see(log, '<b>line 2099');
}

/** @type {(page: Page) => Promise<void>} */
async function aPhoneShowsEveryViewWithoutScrollingSideways(page) {
  await page.setViewportSize({ width: 360, height: 740 });
  for (const [hash, content] of [
    ['/workloads/default/application.web/logs', 'line 2099'],
    ['/workloads/default/application.web/rollouts', 'Serving'],
    ['/workloads/default/application.web', 'Versions that serve'],
    ['/workloads?namespace=acme', 'its data is kept'],
    ['/nodes', /The newest is \d+ (s|min) old, in .*snapshots/],
  ]) {
    await go(page, `#${hash}`);
    if (hash === '/workloads?namespace=acme') await page.getByLabel('Filter by name').fill('');
    await see(page, content);
    const isTooWide = (/** @type {Element[]} */ all) => all.filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.className);
    assert.deepEqual(await page.locator('html, main, .grid, .tabs, .tracks, .log').evaluateAll(isTooWide), [], `${hash}`);
  }
  await page.setViewportSize({ width: 1400, height: 900 });
}

/** @type {(page: Page) => Promise<void>} */
async function aTenantsUsageIsThatOfTheCommand(page) {
  await go(page, '#/workloads?namespace=acme');
  await eventually(async () => {
    const { total } = JSON.parse(await naru('tenant', 'usage', 'acme', '-o', 'json'));
    assert.ok(total.requests > 0);
    assert.equal((await texts(page, '.usage dd'))[0], total.requests.toLocaleString('en'));
  });
}

async function aTeammatesTokenOpensTheGrantedNamespace() {
  const kubeconfig = `${variable('HOME')}/kim`;
  await writeFile(kubeconfig, await naru('access', 'grant', 'kim@example.com', '--role', 'view', '-n', 'default'));
  const token = kubectl('config', 'view', '--kubeconfig', kubeconfig, '--raw', '-o', 'jsonpath={.users[0].user.token}');
  const page = await open(await startConsole('--require-token'));
  await page.getByLabel('Bearer token').fill(token);
  await page.keyboard.press('Enter');
  await see(row(page, 'orders'), 'version 1');
  assert.equal(await page.getByLabel('Namespace').inputValue(), 'default');
  await go(page, '#/workloads/default/application.web/rollouts');
  await see(page, 'Serving');
  const code = async (/** @type {string} */ path) =>
    (await request(new URL(page.url()).origin, `/cluster/naru/v1/${path}`, { authorization: `Bearer ${token}` })).slice(0, 3);
  const refused = ['status', 'status/snapshots', 'namespaces/acme/status', 'namespaces/acme/history/shop'];
  assert.deepEqual(await Promise.all(refused.map(code)), ['403', '403', '403', '403']);
  // The right to list Applications does not reveal the output of pods, which states may quote.
  kubectl('create', 'role', 'lister', '-n', 'acme', '--verb=list', '--resource=applications.naru.dev');
  kubectl('create', 'rolebinding', 'lister', '-n', 'acme', '--role=lister', '--serviceaccount=naru-access:kim.at.example.com.default');
  const reason = () => request(new URL(page.url()).origin, '/cluster/naru/v1/namespaces/acme/status', { authorization: `Bearer ${token}` });
  await eventually(async () => assert.match(await reason(), /^403 .*cannot list resource \\"queues/));
  await page.close();
}

/**
 * Real applications would take minutes to start, so the page gets 1,000 copies of the API's items for `web`.
 * @type {(page: Page) => Promise<void>}
 */
async function aThousandApplicationsStayReadable(page) {
  /** @type {(path: string, copy: (item: any, name: string) => object) => Promise<void>} */
  const multiply = (path, copy) =>
    page.route(`**${path}`, async (/** @type {Page} */ route) => {
      const list = await (await route.fetch()).json();
      const web = list.items.find((/** @type {any} */ item) => (item.name ?? item.metadata.name).endsWith('web'));
      await route.fulfill({ json: { ...list, items: Array.from({ length: 1000 }, (_, index) => copy(web, `copy-${index}`)) } });
    });
  await multiply('/namespaces/default/status', (item, name) => ({ ...item, name }));
  await multiply('/namespaces/default/workloads', (item, name) => ({
    ...item,
    metadata: { namespace: 'default', name: `deployment.${name}` },
    routes: [{ ...item.routes[0], peer: `HTTPRoute default/${name}` }],
  }));
  await go(page, '#/workloads?namespace=default');
  await row(page, 'copy-0').waitFor();
  assert.ok((await page.getByRole('row').count()) < 40);
  await page.keyboard.type('/copy-987');
  await row(page, 'copy-987').waitFor();
  await follow(page, 'Map');
  await see(page, '1,000 workloads with traffic');
  await page.getByLabel('Neighbours of').selectOption('default / copy-10');
  await eventually(async () => assert.deepEqual((await texts(page, '.map-node b')).sort(), ['Route copy-10', 'copy-10']));
  assert.ok((await page.locator('.map-node').first().boundingBox()).height >= 39);
  await page.getByLabel('Filter by name').fill('copy-987');
  await page.getByRole('img', { name: /^copy-987 calls copy-987/ }).waitFor();
  await page.unrouteAll({ behavior: 'wait' });
}

/** @type {(page: Page) => Promise<void>} */
async function aFrozenClusterIsNotLive(page) {
  const [pid, connection] = [Number(variable('CLUSTER_PID')), page.locator('.connection')];
  await see(connection, 'Live');
  process.kill(pid, 'SIGSTOP');
  try {
    await see(connection, /Data is \d+ s old/);
  } finally {
    process.kill(pid, 'SIGCONT');
  }
  await see(connection, 'Live');
}

/**
 * Names each step with its duration, so that a failure or a slow step is easy to find.
 * @type {<A extends unknown[]>(action: (...args: A) => Promise<void>, ...args: A) => Promise<void>}
 */
async function step(action, ...args) {
  console.time(action.name);
  await action(...args);
  console.timeEnd(action.name);
}

await runStory(async () => {
  await naru('tenant', 'create', 'acme');
  const shop = await acme('deploy', GUEST, '--app', 'shop', '--idle-timeout', '1h');
  const list = await open(await startConsole());
  await see(list.locator('.connection'), 'Live');
  await go(list, '#/workloads?namespace=acme');
  const history = await open(new URL('#/workloads/acme/application.shop/rollouts', list.url()).href, list);
  for (const action of [aStoppedApplicationIsNotFailing, aRevertedVersionIsNotGood, aNewCanaryInheritsNoFailures]) {
    await step(action, { list, history }, shop);
  }
  const web = await deployProject();
  const slowRequest = call(web, 'sleep | 10100');
  await step(theOtherStatesAgree, { list, history }, shop);
  await history.close();
  assert.match(await slowRequest, /^200/);
  await step(aPercentileAboveTheLastBucketSaysSo, list);
  await step(theKeyboardFindsAWholeStackTraceAfterAFlood, list, web);
  await step(theLogHasATimeRange, list);
  await step(aPhoneShowsEveryViewWithoutScrollingSideways, list);
  await step(aTeammatesTokenOpensTheGrantedNamespace);
  await step(aTenantsUsageIsThatOfTheCommand, list);
  await step(aThousandApplicationsStayReadable, list);
  await step(aFrozenClusterIsNotLive, list);
  assertNoIncidents();
});
