// Shows the overview of the API, and uploads and deletes statements.

const upload = document.querySelector('#upload');
const errorMessage = document.querySelector('#error');
const money = new Intl.NumberFormat(undefined, { style: 'currency', currency: 'EUR' });
let nextRefresh;

/** Calls the API. Throws an error with the server's message unless it succeeds. */
async function api(path, options) {
  const response = await fetch(`api/${path}`, options);
  if (!response.ok) throw new Error(await response.text());
  return response;
}

/** Creates an element. Strings among the children become text, so uploaded markup is never interpreted. */
function element(tag, properties, ...children) {
  const created = Object.assign(document.createElement(tag), properties);
  created.append(...children);
  return created;
}

const row = (...cells) => element('tr', {}, ...cells.map((cell) => element('td', {}, cell)));
const amount = (cents) => element('span', { className: 'amount' }, money.format(cents / 100));

function statementRow({ name, state, error, has_file }) {
  const onclick = () => change(`statements/${name}`, { method: 'DELETE' });
  return row(
    has_file ? element('a', { href: `api/statements/${name}`, download: name }, name) : name,
    element('span', { className: state }, error ?? state),
    element('button', { onclick, ariaLabel: `Delete ${name}` }, 'Delete'),
  );
}

function render({ statements, categories, expenses }) {
  const fill = (id, rows) => document.getElementById(id).replaceChildren(...rows);
  const bar = (value) => element('progress', { max: categories[0].cents || 1, value });
  const categoryRow = ({ category, cents }) => row(category, bar(cents), amount(cents));
  const expenseRow = ({ date, description, category, cents }) => row(date, description, category, amount(cents));
  fill('statements', statements.map(statementRow));
  fill('categories', categories.map(categoryRow));
  fill('expenses', expenses.map(expenseRow));
}

async function refresh() {
  const overview = await (await api('overview')).json();
  render(overview);
  // Imports run in the background, so the page polls while there is one.
  clearTimeout(nextRefresh);
  if (overview.statements.some(({ state }) => state === 'waiting')) {
    nextRefresh = setTimeout(() => refresh().catch(showError), 1000);
  }
}

function change(path, options) {
  errorMessage.textContent = '';
  api(path, options).then(refresh).catch(showError);
}

function showError(error) {
  errorMessage.textContent = error.message;
}

upload.addEventListener('change', () => {
  const [file] = upload.files;
  change(`statements/${file.name.replace(/[^\w.-]+/g, '-')}`, { method: 'PUT', body: file });
  // Otherwise, choosing the same file again would not be a change.
  upload.value = '';
});

refresh().catch(showError);
