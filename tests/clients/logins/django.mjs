// The admin of a new Django project. Its row is a group.

const PASSWORD = 'correct horse';

const django = {
  name: 'django',
  create: (project) => project.run('python3', project.source('django/generate.py')),
  flags: () => ['--unset', 'release', '--secret', `DJANGO_SUPERUSER_PASSWORD=${PASSWORD}`],
  register(_page, project) {
    const manage = (...args) => project.naru('task', '--app', project.name, '--', 'python', 'manage.py', ...args);
    manage('migrate');
    manage('createsuperuser', '--noinput', '--username', 'kim', '--email', 'kim@example.com');
  },
  async logIn(page) {
    await page.goto('/admin/auth/group/');
    await page.getByLabel('Username').fill('kim');
    await page.getByLabel('Password').fill(PASSWORD);
    await page.getByRole('button', { name: 'Log in' }).click();
  },
  async write(page, text) {
    await page.locator('.object-tools').getByText('Add group').click();
    await page.getByLabel('Name:').fill(text);
    await page.getByRole('button', { name: 'Save', exact: true }).click();
  },
  read: (page, text) => page.locator('#result_list').getByText(text).waitFor(),
};

export const applications = [django];
