// better-auth with Drizzle, on D1 and on PostgreSQL.

import { readFileSync, symlinkSync, writeFileSync } from 'node:fs';

const PASSWORD = 'correct horse';
const SECRET = ['--secret', 'BETTER_AUTH_SECRET=0123456789abcdefghijklmnopqrstuvwxyz'];

async function submitAccount(page, button, password, outcome) {
  await page.goto('/');
  for (const [label, value] of Object.entries({ Name: 'Kim', Email: 'kim@example.com', Password: password })) {
    await page.getByLabel(label).fill(value);
  }
  await page.getByRole('button', { name: button }).click();
  await page.getByRole('status').getByText(outcome).waitFor();
}

const onD1 = {
  name: 'better-auth',
  flags: () => SECRET,
  create(project) {
    project.copy('better-auth');
    symlinkSync(`${process.env.NARU_TOOLS}/probes/node_modules`, `${project.dir}/node_modules`);
  },
  async register(page) {
    await submitAccount(page, 'Register', PASSWORD, 'Welcome');
    await submitAccount(page, 'Log in', 'another horse', 'Invalid email or password');
  },
  logIn: (page) => submitAccount(page, 'Log in', PASSWORD, 'Welcome'),
  async write(page, text) {
    await page.getByLabel('Memo').fill(text);
    await page.getByRole('button', { name: 'Save' }).click();
  },
  read: (page, text) => page.getByRole('listitem').getByText(text).waitFor(),
};

const onPostgres = {
  ...onD1,
  name: 'better-auth-postgres',
  flags: ({ postgres }) => [...SECRET, '--secret', `HYPERDRIVE=${postgres}`],
  create(project) {
    onD1.create(project);
    const file = `${project.dir}/wrangler.json`;
    const bindings = { d1_databases: undefined, hyperdrive: [{ binding: 'HYPERDRIVE', id: 'postgres' }] };
    writeFileSync(file, JSON.stringify({ ...JSON.parse(readFileSync(file)), ...bindings }));
    project.run('mv', 'migrations', 'postgres');
  },
  register(page, project) {
    project.run('psql', '--set=ON_ERROR_STOP=1', '--file=postgres/0001_tables.sql', project.postgres);
    return onD1.register(page);
  },
};

export const applications = [onD1, onPostgres];
