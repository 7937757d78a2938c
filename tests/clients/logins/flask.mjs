// Flask with SQLAlchemy, on the replicated database and on PostgreSQL.

async function submitAccount(page, button) {
  await page.goto('/');
  await page.getByLabel('Name').fill('kim');
  await page.getByLabel('Password').fill('correct horse');
  await page.getByRole('button', { name: button }).click();
}

const SECRET_KEY = ['--secret', 'SECRET_KEY=hunter2'];

const steps = {
  create: (project) => project.copy('notes'),
  async register(page) {
    await submitAccount(page, 'Register');
    await page.getByText('Welcome').waitFor();
  },
  logIn: (page) => submitAccount(page, 'Log in'),
  async write(page, text) {
    await page.getByLabel('Note').fill(text);
    await page.getByRole('button', { name: 'Save' }).click();
  },
  read: (page, text) => page.getByRole('listitem').getByText(text).waitFor(),
};

export const applications = [
  { ...steps, name: 'flask', flags: () => SECRET_KEY },
  {
    ...steps,
    name: 'flask-postgres',
    flags: ({ postgres }) => [...SECRET_KEY, '--secret', `DATABASE_URL=${postgres.replace('postgres', 'postgresql+pg8000')}`],
  },
];
