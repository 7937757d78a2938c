// Drives `naru console` in Chromium, against a real cluster with the images `service02:v1` and `wasmcloud:v1`.
// The steps build on each other. Playwright waits for each element, so nothing here sleeps.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { fileURLToPath } from 'node:url';

import { assertNoIncidents, consoles, eventually, follow, kubectl, open, request, row, runStory, see, startConsole } from './console_browser.mjs';

const MARKUP = '<img src=x onerror=alert(1)>';

/** Requests `path` until the response matches, as a new Service needs a moment to get its endpoints. */
const call = (origin, path, expected, headers) => eventually(async () => assert.match(await request(origin, path, headers), expected));

async function theLinkWorksOnce(url) {
  const page = await open(url);
  await see(page, 'Nothing runs here yet');
  assert.doesNotMatch(page.url(), /link=/);
  const second = await open(url);
  await see(second, 'was used already');
  await second.close();
  await page.reload();
  await see(page, 'Nothing runs here yet');
  return page;
}

/** Returns the URLs of `front` and `back`, as the page shows them. */
async function workloadsAppearWithTheirState(page) {
  kubectl('apply', '-f', fileURLToPath(new URL('console.yaml', import.meta.url)));
  await see(row(page, 'front'), 'Ready');
  await see(row(page, 'front'), 'wasm');
  await see(row(page, 'back'), 'Asleep');
  await see(row(page, 'giant'), /No node can take the pod: .*Insufficient cpu/);
  await see(row(page, 'report'), 'Scheduled');
  const urlOf = (name) => row(page, name).locator('.address').innerText();
  return [await urlOf('front'), await urlOf('back')];
}

async function trafficWakesAWorkloadAndDrawsTheMap(page, front) {
  await call(front, '/get/back.shop:8080', /^200 200/);
  await see(row(page, 'back'), 'Awake');
  await see(row(page, 'back').locator('.cold-starts'), /^1$/);
  await see(row(page, 'front').locator('.latency'), /\d [µm]?s/);
  await page.keyboard.type('gm');
  await page.getByRole('img', { name: /^front calls back: \d+ call/ }).waitFor();
}

async function theKeyboardLeadsToATrapAndItsRequest(page, back) {
  await call(back, '/&lt;b&gt;path', /^500/, { 'x-script': 'trap' });
  await page.keyboard.type('gw');
  await row(page, 'back').waitFor();
  await page.keyboard.type('/back');
  await row(page, 'front').waitFor({ state: 'detached' });
  await page.keyboard.press('ArrowDown');
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: 'back', exact: true }).waitFor();
  await page.getByRole('img', { name: 'Chart of Latency' }).locator('canvas').waitFor();
  await see(page.locator('.last-trap'), 'unreachable');
  await see(page.locator('.last-trap .panic'), /^the script traps/);
  await see(page.getByLabel('Backtrace'), /panic/);
  await follow(page, 'Show the request');
  const panel = page.getByRole('complementary', { name: 'Request' });
  await see(panel, '/&lt;b&gt;path');
  await panel.locator('.waterfall .bad .bar').first().waitFor();
  await see(panel.getByLabel('Log'), 'the script traps');
}

async function hostileTextStaysText(page, back) {
  await follow(page, 'Logs');
  await see(page.getByRole('log'), 'the script traps');
  const response = await fetch(back, { method: 'POST', body: `print | ${MARKUP} \x1b[31mred \u202eright to left` });
  assert.equal(response.status, 200);
  await see(page.getByRole('log'), `${MARKUP} red \\u{202e}right to left`);
  kubectl('annotate', '-n', 'shop', 'deployment/back', `kubernetes.io/change-cause=${MARKUP}`);
  await follow(page, 'Rollouts');
  await see(page.getByRole('listitem'), MARKUP);
  assert.equal(await page.locator('main img').count(), 0);
}

async function importsAndNodesAreShown(page) {
  await follow(page, 'Imports');
  await see(page.getByRole('row').filter({ hasText: 'wasi:keyvalue/store' }), /default/);
  await follow(page, 'Nodes');
  await see(page.locator('.member'), 'Leader');
  await see(page.locator('.node'), 'Ready');
  await see(page.locator('.meter').filter({ hasText: 'Disk' }), /\d.* of \d/);
}

async function logsOutlastThePods(page) {
  kubectl('delete', '-n', 'shop', 'deployment/back');
  await page.evaluate(() => (location.hash = '#/workloads/shop/deployment.back/logs'));
  await see(page, 'It has no pods');
  await see(page.getByRole('log'), 'the script traps');
}

async function anApplicationIsOneRowUntilItIsDeleted(page) {
  const version = { image: 'service02:v1', env: { GREETING: 'hello' } };
  const application = { apiVersion: 'naru.dev/v1alpha1', kind: 'Application', metadata: { name: 'notes' }, spec: version };
  execFileSync(process.env.KUBECTL, ['create', '-n', 'shop', '-f', '-'], { input: JSON.stringify(application) });
  await page.evaluate(() => (location.hash = '#/workloads'));
  await page.getByLabel('Filter by name, image or URL').fill('');
  await see(row(page, 'notes'), 'version 1');
  assert.equal(await row(page, 'notes').count(), 1);
  await row(page, 'back').waitFor({ state: 'detached' });
  const patch = { spec: { env: { GREETING: 'hi' } } };
  kubectl('patch', '-n', 'shop', 'applications.naru.dev/notes', '--type=merge', '-p', JSON.stringify(patch));
  await follow(page, 'notes');
  const spec = { target: { service: 'notes' }, schedules: [{ name: 'yearly', cron: '@yearly' }] };
  const queue = { apiVersion: 'naru.dev/v1alpha1', kind: 'Queue', metadata: { name: 'notes.mail' }, spec };
  execFileSync(process.env.KUBECTL, ['create', '-n', 'shop', '-f', '-'], { input: JSON.stringify(queue) });
  await see(page.getByRole('row').filter({ hasText: 'mail' }), 'Delivering');
  await see(page.getByRole('row').filter({ hasText: '@yearly' }), /in \d+ /);
  await follow(page, 'Rollouts');
  await see(page.getByRole('listitem'), 'changed GREETING');
  kubectl('delete', '-n', 'shop', 'applications.naru.dev/notes');
  await page.evaluate(() => (location.hash = '#/workloads'));
  await row(page, 'front').waitFor();
  await row(page, 'notes').waitFor({ state: 'detached' });
}

async function aTokenShowsOnlyItsNamespace(url) {
  const page = await open(url);
  const signIn = async (token) => {
    await page.getByLabel('Bearer token').fill(token);
    await page.keyboard.press('Enter');
  };
  await signIn('guess');
  await see(page, 'does not accept these credentials');
  await signIn(kubectl('create', 'token', '-n', 'shop', 'viewer'));
  await see(row(page, 'front').locator('.latency'), /\d [µm]?s/);
  await see(row(page, 'front'), 'wasm');
  assert.equal(await row(page, 'giant').count(), 0);
  await page.getByLabel('Namespace').fill('default');
  await page.keyboard.press('Enter');
  await see(page, 'You may not see workloads in the namespace default');
  await follow(page, 'Nodes');
  await see(page, 'You may not see nodes');
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.getByLabel('Bearer token').waitFor();
  assert.equal(await page.evaluate(() => sessionStorage.length + localStorage.length), 0);
  await page.close();
}

await runStory(async () => {
  const page = await theLinkWorksOnce(await startConsole());
  const [front, back] = await workloadsAppearWithTheirState(page);
  await trafficWakesAWorkloadAndDrawsTheMap(page, front);
  await theKeyboardLeadsToATrapAndItsRequest(page, back);
  await hostileTextStaysText(page, back);
  await importsAndNodesAreShown(page);
  await logsOutlastThePods(page);
  await anApplicationIsOneRowUntilItIsDeleted(page);
  await aTokenShowsOnlyItsNamespace(await startConsole('--require-token'));
  consoles[0].kill();
  await see(page, 'This page is not up to date');
  assertNoIncidents();
  await assert.rejects(page.evaluate((markup) => (document.body.innerHTML = markup), MARKUP), /TrustedHTML/);
});
