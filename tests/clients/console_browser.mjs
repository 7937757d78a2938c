// Runs `naru console` and Chromium for the console's tests.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { get } from 'node:http';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';

const { chromium } = createRequire(`${process.env.NODE_MODULES}/`)('playwright-core');

/**
 * Playwright is outside the checkout, so its types are unknown.
 * @typedef {any} Page
 */

const DEADLINE = 60_000;
const executablePath = execFileSync('sh', ['-c', 'command -v chromium'], { encoding: 'utf8' }).trim();
const browser = await chromium.launch({ executablePath });
/** @type {import('node:child_process').ChildProcess[]} */
export const consoles = [];
/**
 * Exceptions, dialogs, and violations of the content security policy.
 * @type {(string | undefined)[]}
 */
const incidents = [];

/** @param {string} name */
export const variable = (name) => process.env[name] ?? assert.fail(`${name} is not set`);

/** @param {string[]} args */
export const kubectl = (...args) => execFileSync(variable('KUBECTL'), args, { encoding: 'utf8' }).trim();

/** @type {(scope: Page, content: string | RegExp) => Promise<void>} */
export const see = (scope, content) => scope.getByText(content).filter({ visible: true }).first().waitFor();

/** @type {(page: Page, name: string) => Page} */
export const row = (page, name) => page.getByRole('row').filter({ has: page.getByRole('link', { name, exact: true }) });

/** @type {(page: Page, name: string) => Promise<void>} */
export const follow = (page, name) => page.getByRole('link', { name, exact: true }).click();

/** @type {(...args: string[]) => Promise<string>} */
export async function startConsole(...args) {
  const child = spawn(variable('NARU'), ['console', '--no-browser', ...args], { stdio: ['ignore', 'pipe', 'inherit'] });
  consoles.push(child);
  const [url] = await once(createInterface(child.stdout), 'line');
  return url;
}

/**
 * Opens `url` as another user would: without the storage of earlier pages. With `beside`, it is another tab of that page's user.
 * @type {(url: string, beside?: Page) => Promise<Page>}
 */
export async function open(url, beside) {
  const context = beside?.context() ?? (await browser.newContext({ locale: 'en-US', timezoneId: 'UTC', viewport: { width: 1400, height: 900 } }));
  const page = await context.newPage();
  page.setDefaultTimeout(DEADLINE);
  page.on('pageerror', (/** @type {Error} */ error) => incidents.push(error.stack));
  page.on('dialog', (/** @type {Page} */ dialog) => incidents.push(`dialog: ${dialog.message()}`));
  page.on('console', (/** @type {Page} */ message) => /Content Security Policy|Trusted/.test(message.text()) && incidents.push(message.text()));
  await page.goto(url);
  return page;
}

/**
 * Waits until `check` no longer throws, and returns its result.
 * @type {<T>(check: () => Promise<T>) => Promise<T>}
 */
export async function eventually(check) {
  for (const deadline = Date.now() + DEADLINE; ; ) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await new Promise((resolve) => setTimeout(resolve, 100)); // Another process can only be polled.
  }
}

/**
 * Returns the status and the body of the response.
 * @type {(origin: string, path: string, headers?: Record<string, string>) => Promise<string>}
 */
export async function request(origin, path, headers) {
  const [response] = await once(get(origin, { path, headers, agent: false }), 'response');
  return `${response.statusCode} ${await text(response)}`;
}

/**
 * Runs a story, and prints all pages if it fails.
 * @param {() => Promise<void>} story
 */
export async function runStory(story) {
  try {
    await story();
  } catch (error) {
    console.error(incidents);
    for (const page of browser.contexts().flatMap((/** @type {Page} */ context) => context.pages())) {
      console.error(`--- ${page.url()}\n${(await page.locator('body').innerText()).slice(0, 4000)}`);
    }
    throw error;
  } finally {
    for (const child of consoles) child.kill();
    await browser.close();
  }
}

export const assertNoIncidents = () => assert.deepEqual(incidents, []);
