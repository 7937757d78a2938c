// Uses the sample `expenses` in Chromium. The argument is the URL of a fresh deployment.
// The steps build on each other. Playwright waits for each element, so nothing here sleeps.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';

const { chromium } = createRequire(`${process.env.NODE_MODULES}/`)('playwright-core');

const HEADER = 'date,category,amount,description\n';
const MARKUP = '<img src=x onerror=alert(1)>';
const EXAMPLE = readFileSync(new URL('../../samples/expenses/public/example.csv', import.meta.url), 'utf8');
/** Exceptions, dialogs, and violations of the content security policy. */
const incidents = [];

const naru = (...args) => execFileSync(process.env.NARU, [...args, '--app', 'expenses'], { encoding: 'utf8' }).trim();
const sql = (statement) => naru('db', 'sql', statement);
const row = (table, text) => page.locator(`#${table} tr`, { hasText: text });
const see = (scope, text) => scope.getByText(text).first().waitFor();
const upload = (name, text) =>
  page.getByLabel('Upload a statement').setInputFiles({ name, mimeType: 'text/csv', buffer: Buffer.from(text) });
/** The status of a request that the page sends. */
const status = (path, method) => page.evaluate(async ([path, method]) => (await fetch(path, { method })).status, [path, method]);

/** Reloads until `locator` finds an element, because the page does not notice work that it has not started. */
async function reloadUntil(locator) {
  for (const deadline = Date.now() + 60_000; Date.now() < deadline; ) {
    await page.reload();
    await page.locator('#statements tr').first().waitFor();
    if (await locator.count()) return;
  }
  assert.fail(`${locator} did not appear`);
}

async function anUploadIsImportedAndCanBeDownloaded() {
  await upload('March 2026.csv', EXAMPLE);
  await see(row('statements', 'March-2026.csv'), 'imported');
  await see(row('categories', 'Food'), '€154.85');
  await see(row('expenses', 'Cinema, two seats'), '€24.00');
  const [download] = await Promise.all([page.waitForEvent('download'), page.getByText('March-2026.csv').click()]);
  assert.equal(readFileSync(await download.path(), 'utf8'), EXAMPLE);
}

async function badUploadsAreExplained() {
  const alert = page.getByRole('alert');
  await upload('March 2026.csv', HEADER);
  await see(alert, 'A statement of this name exists');
  await upload('page.html', MARKUP);
  await see(alert, 'A name ends in .csv');
  await upload('large.csv', HEADER.padEnd(2 ** 20 + 1, '\n'));
  await see(alert, 'at most 1 MiB');
  await upload('typo.csv', `${HEADER}2026-04-01,Food,1,Tea\n2026-04-02,Food,1.234,Cake\n`);
  await see(row('statements', 'typo.csv'), 'line 3: the amount must look like 12.50');
  assert.equal(sql('SELECT count(*) FROM statements'), '2');
  assert.equal(await row('expenses', 'Tea').count(), 0);
}

async function markupStaysTextInAFileOfTheLargestSize() {
  await upload('hostile.csv', `${HEADER}2026-04-01,${MARKUP},1,${MARKUP}`.padEnd(2 ** 20, '\n'));
  await see(page.locator('#categories'), MARKUP);
  await see(page.locator('#expenses'), MARKUP);
  await see(row('statements', 'hostile.csv'), 'imported');
}

async function anInterruptedImportIsRepeatedWithoutDuplicates() {
  const id = sql("UPDATE statements SET state = 'waiting' WHERE name = 'March-2026.csv' RETURNING id");
  naru('queue', 'send', 'imports', id);
  await page.reload();
  await see(row('statements', 'March-2026.csv'), 'imported');
  await see(row('categories', 'Food'), '€154.85');
}

async function theScheduleDeletesOldFilesAndKeepsTheirExpenses() {
  sql("UPDATE statements SET uploaded_at = datetime('now', '-31 days') WHERE name = 'March-2026.csv'");
  sql("INSERT INTO statements (name, uploaded_at) VALUES ('lost.csv', datetime('now', '-2 days'))");
  assert.notEqual(await status('/.naru/schedules/cleanup', 'POST'), 204);
  naru('queue', 'send', 'cleanup');
  await reloadUntil(row('statements', 'March-2026.csv').filter({ hasNot: page.getByRole('link') }));
  await see(row('statements', 'lost.csv'), 'the import did not finish');
  await see(row('categories', 'Food'), '€154.85');
  assert.equal(await status('/api/statements/March-2026.csv', 'GET'), 404);
  assert.equal(await status('/api/statements/hostile.csv', 'GET'), 200);
  // The blob is gone, not only its mark.
  sql('UPDATE statements SET has_file = TRUE');
  assert.equal(await status('/api/statements/March-2026.csv', 'GET'), 500);
}

async function aStatementIsDeletedWithItsExpenses() {
  await page.getByRole('button', { name: 'Delete March-2026.csv' }).click();
  await row('categories', 'Food').waitFor({ state: 'detached' });
  assert.equal(sql('SELECT count(*) FROM expenses'), '1');
}

const executablePath = execFileSync('sh', ['-c', 'command -v chromium'], { encoding: 'utf8' }).trim();
const browser = await chromium.launch({ executablePath });
const page = await browser.newPage({ locale: 'en-US' });
page.setDefaultTimeout(60_000);
page.on('pageerror', (error) => incidents.push(error.stack));
page.on('dialog', (dialog) => incidents.push(`dialog: ${dialog.message()}`));
page.on('console', (message) => /Content Security Policy|Trusted/.test(message.text()) && incidents.push(message.text()));
try {
  await page.goto(process.argv[2]);
  await anUploadIsImportedAndCanBeDownloaded();
  await badUploadsAreExplained();
  await markupStaysTextInAFileOfTheLargestSize();
  await anInterruptedImportIsRepeatedWithoutDuplicates();
  await theScheduleDeletesOldFilesAndKeepsTheirExpenses();
  await aStatementIsDeletedWithItsExpenses();
  assert.deepEqual(incidents, []);
} catch (error) {
  console.error(incidents, await page.locator('body').innerText());
  throw error;
} finally {
  await browser.close();
}
