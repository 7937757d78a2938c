// Runs one phase for all applications in `logins/`: `build`, `deploy`, `before GATEWAY` or `after GATEWAY`. A host is lost between
// the last two. The projects are in the current directory. NARU_LOGINS selects applications by a regular expression.
//
// A module there exports `applications`, each with:
// - `name`. Its URL is http://NAME.test:8800.
// - `create(project)`, which fills `project.dir`, and `flags(project)` for `naru deploy`.
// - `register(page, project)`, `logIn(page)`, `write(page, text)` and `read(page, text)`, which waits for the row.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { cpSync, mkdirSync, readdirSync } from 'node:fs';
import { createRequire } from 'node:module';
import { resolve } from 'node:path';
import { fileURLToPath } from 'node:url';

const { chromium } = createRequire(`${process.env.NARU_TOOLS}/playwright/`)('playwright-core');

const [phase, gateway] = process.argv.slice(2);
const [FIRST_ROW, SECOND_ROW] = ['Written before the loss', 'Written after the loss'];

function projectOf({ name }) {
  const dir = resolve(name);
  const run = (program, ...args) => execFileSync(program, args, { cwd: dir, encoding: 'utf8' });
  const source = (path) => fileURLToPath(new URL(`../projects/${path}`, import.meta.url));
  return {
    name,
    dir,
    run,
    source,
    url: `http://${name}.test:8800`,
    /** A database that all applications share. The server does not run during `build`. */
    postgres: process.env.POSTGRES_URL ?? 'postgres://absent.test/absent',
    naru: (...args) => run(process.env.NARU, ...args),
    copy: (path) => cpSync(source(path), dir, { recursive: true }),
  };
}

function deploy(application, project, ...flags) {
  const { name } = application;
  project.naru('deploy', '--name', name, '--host', `${name}.test`, ...application.flags(project), ...flags);
}

/** Runs `steps` in a browser without cookies. No script may throw, and no script or style sheet may be missing. */
async function browse(project, steps) {
  const executablePath = project.run('sh', '-c', 'command -v chromium').trim();
  const browser = await chromium.launch({ executablePath, args: ['--no-proxy-server', `--host-resolver-rules=MAP *.test ${gateway}`] });
  const page = await browser.newPage({ baseURL: project.url, locale: 'en-US' });
  const incidents = [];
  page.setDefaultTimeout(120_000);
  page.on('pageerror', (error) => incidents.push(error.stack));
  page.on('response', (response) => {
    const lowestError = /\.(css|js)$/.test(response.url()) ? 400 : 500;
    if (response.status() >= lowestError) incidents.push(`${response.status()} from ${response.url()}`);
  });
  try {
    await steps(page);
    assert.deepEqual(incidents, []);
  } catch (error) {
    console.error(incidents, await page.locator('body').innerText(), project.naru('logs', project.name));
    throw error;
  } finally {
    await browser.close();
  }
}

const PHASES = {
  build(application, project) {
    mkdirSync(project.dir);
    application.create(project);
    deploy(application, project, '--dry-run');
  },
  // A debug build compiles the interpreters slowly.
  deploy: (application, project) => deploy(application, project, '--no-build', '--timeout', '10m'),
  before: (application, project) =>
    browse(project, async (page) => {
      await application.register(page, project);
      await page.context().clearCookies();
      await application.logIn(page);
      await application.write(page, FIRST_ROW);
      await application.read(page, FIRST_ROW);
    }),
  after: (application, project) =>
    browse(project, async (page) => {
      await application.logIn(page);
      await application.read(page, FIRST_ROW);
      await application.write(page, SECOND_ROW);
      await application.read(page, SECOND_ROW);
    }),
};

for (const file of readdirSync(new URL('logins', import.meta.url))) {
  const { applications } = await import(`./logins/${file}`);
  for (const application of applications.filter(({ name }) => name.match(process.env.NARU_LOGINS ?? ''))) {
    console.time(`${phase} ${application.name}`);
    await PHASES[phase](application, projectOf(application));
    console.timeEnd(`${phase} ${application.name}`);
  }
}
