// Two tabs of Chromium use the chat of the guide to WebSockets. The arguments are the addresses of three hosts.
// When this prints a request, the test deploys a new version, or cuts the first host's power.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { createRequire } from 'node:module';
import { connect, createServer } from 'node:net';
import { pipeline } from 'node:stream';

const { chromium } = createRequire(`${process.env.NODE_MODULES}/`)('playwright-core');

const GATEWAY_PORT = 8800;
const [first, second, third] = process.argv.slice(2);

/** Stands for a DNS name with several addresses: a new connection goes to the first that responds. Old ones get no help. */
async function forwardTo(hosts, onConnect) {
  const server = createServer(async (client) => {
    client.on('error', () => {});
    for (const host of hosts) {
      const gateway = connect(GATEWAY_PORT, host);
      try {
        await once(gateway, 'connect', { signal: AbortSignal.timeout(3000) });
        onConnect(host);
        return pipeline(client, gateway, client, () => {});
      } catch {
        gateway.destroy();
      }
    }
    client.destroy();
  });
  await once(server.listen(0, '127.0.0.1').unref(), 'listening');
  return server.address().port;
}

async function openTab(name, hosts) {
  const tab = { name, page: await context.newPage() };
  const port = await forwardTo(hosts, (host) => (tab.host = host));
  await tab.page.goto(`http://chat.test:${port}/?name=${name}`);
  return tab;
}

const see = ({ page }, text) => page.getByText(text, { exact: true }).waitFor();

/** `separator` tells the versions apart. */
async function chat(text, separator) {
  for (const tab of tabs) await see(tab, 'connected');
  for (const { name, page } of tabs) {
    await page.getByLabel('Message').fill(text);
    await page.getByLabel('Message').press('Enter');
    for (const tab of tabs) await see(tab, `${name}${separator} ${text}`);
  }
}

const executablePath = execFileSync('sh', ['-c', 'command -v chromium'], { encoding: 'utf8' }).trim();
const browser = await chromium.launch({ executablePath, args: ['--no-proxy-server', '--host-resolver-rules=MAP chat.test 127.0.0.1'] });
const context = await browser.newContext();
context.setDefaultTimeout(180_000);
await context.addInitScript(() => {
  window.closeCodes = [];
  window.WebSocket = class extends WebSocket {
    constructor(url) {
      super(url);
      this.addEventListener('close', ({ code }) => window.closeCodes.push(code));
    }
  };
});
const tabs = [await openTab('Kim', [first, third]), await openTab('Lee', [second])];
const [kim, lee] = tabs;

await chat('안녕', ':');
const pushed = await lee.page.evaluate(async () => {
  const events = new EventSource('/events');
  events.addEventListener('ready', () => fetch('/announce', { method: 'POST', body: 'news' }));
  const { data } = await new Promise((resolve) => (events.onmessage = events.onerror = resolve));
  events.close();
  return data;
});
assert.equal(pushed, 'news');
for (const tab of tabs) await see(tab, 'news');

// The test signals once the old pods are gone, since a tab may reconnect to one of them first.
const deployed = once(process, 'SIGUSR2');
console.log(`please deploy, and signal ${process.pid}`);
await deployed;
for (const { page } of tabs) await page.waitForFunction(() => window.closeCodes.includes(1012));
await chat('after the deployment', ' says');
assert.deepEqual([kim.host, lee.host], [first, second]);

const reconnected = kim.page.waitForEvent('websocket');
console.log('please cut the power');
await reconnected;
await chat('after the loss', ' says');
assert.deepEqual([kim.host, lee.host], [third, second]);

await browser.close();
console.log('the chat has survived');
