// Navigation, the choice of namespace and theme, and the keyboard shortcuts.

import { CORE } from '../api/paths.js';
import { Freshness } from '../components/freshness.js';
import { Icon } from '../components/icon.js';
import { href } from '../state/route.js';
import { toggleTheme, useTheme } from '../state/theme.js';
import { useWatches } from '../state/watches.js';
import { html, useEffect, useMemo, useRef } from '../ui.js';

export const VIEWS = [
  { name: 'workloads', label: 'Workloads', icon: 'workload', key: 'w' },
  { name: 'map', label: 'Map', icon: 'map', key: 'm' },
  { name: 'nodes', label: 'Nodes', icon: 'node', key: 'n' },
];

const SHORTCUTS = [
  [['g w', 'g m', 'g n'], 'Go to workloads, the map, nodes'],
  [['/'], 'Filter'],
  [['↓', '↑', 'j', 'k'], 'Move in a list'],
  [['Enter'], 'Open'],
  [['Esc'], 'Close a request'],
  [['?'], 'This help'],
];

export function TopBar({ session, view, namespace, cluster, onSignOut }) {
  const theme = useTheme();
  const help = useRef(null);
  useShortcuts(help);
  const themeLabel = `Switch to the ${theme === 'dark' ? 'light' : 'dark'} theme`;
  return html`
    <header class="top-bar">
      <a class="brand" href=${href([])}><img src="icon.svg" alt="" width="26" height="26" /><span>Naru</span></a>
      <nav aria-label="Views">
        ${VIEWS.map(({ name, label, icon }) => html`
          <a href=${href([name])} aria-current=${name === view.name ? 'page' : undefined}><${Icon} name=${icon} />${label}</a>
        `)}
      </nav>
      <span class="connection" title=${session.server}>
        <${Freshness} cluster=${cluster} />
      </span>
      <${NamespaceChoice} session=${session} namespace=${namespace}
        onChange=${(chosen) => (location.hash = href([view.name], { namespace: chosen }))} />
      <button class="icon-button" aria-label="Keyboard shortcuts" title="Keyboard shortcuts"
        onClick=${() => help.current.showModal()}>
        <${Icon} name="keyboard" />
      </button>
      <button class="icon-button" aria-label=${themeLabel} title=${themeLabel} onClick=${toggleTheme}>
        <${Icon} name=${theme === 'dark' ? 'sun' : 'moon'} />
      </button>
      ${session.signIn === 'token' && html`<button class="button" onClick=${onSignOut}>Sign out</button>`}
      <dialog ref=${help} class="card" aria-label="Keyboard shortcuts" closedby="any">
        <header>
          <h2>Keyboard shortcuts</h2>
          <button class="icon-button" aria-label="Close" onClick=${() => help.current.close()}><${Icon} name="close" /></button>
        </header>
        <dl>
          ${SHORTCUTS.map(([keys, effect]) => html`<dt>${keys.map((key) => html`<kbd>${key}</kbd>`)}</dt><dd>${effect}</dd>`)}
        </dl>
      </dialog>
    </header>
  `;
}

/** A list of namespaces, or a text field for users who may not list them. */
function NamespaceChoice({ session, namespace, onChange }) {
  const list = useWatches({ namespaces: [`${CORE}/namespaces`, ({ metadata }) => metadata.name] })?.namespaces;
  const options = useMemo(() => {
    const names = [...new Set([namespace, ...(list?.items ?? [])])].filter(Boolean).sort();
    return names.map((name) => html`<option key=${name} value=${name}>${name}</option>`);
  }, [list, namespace]);
  const change = (event) => onChange(event.currentTarget.value.trim());
  if (list?.error?.isLasting) {
    return html`
      <input key=${namespace} class="namespace" aria-label="Namespace" title="Namespace" spellcheck=${false}
        placeholder=${session.seesAllNamespaces ? 'All namespaces' : 'Namespace'} defaultValue=${namespace} onChange=${change} />
    `;
  }
  return html`
    <select class="namespace" aria-label="Namespace" value=${namespace} onChange=${change}>
      ${session.seesAllNamespaces && html`<option value="">All namespaces</option>`}
      ${options}
    </select>
  `;
}

function isEnteringResults({ key, target }) {
  const isOutside = !target.closest('[data-results], aside, pre');
  return ['ArrowDown', 'j'].includes(key) && isOutside && document.querySelector('[data-results]');
}

function useShortcuts(help) {
  useEffect(() => {
    let previousKey;
    const onKeyDown = (event) => {
      if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest('input, select, dialog')) return;
      const view = previousKey === 'g' && VIEWS.find(({ key }) => key === event.key);
      previousKey = event.key;
      if (view) location.hash = href([view.name]);
      else if (event.key === '/') document.querySelector('.search input')?.select();
      else if (isEnteringResults(event)) document.querySelector('[data-results]').focus();
      else if (event.key === '?') help.current.showModal();
      else return;
      event.preventDefault();
    };
    addEventListener('keydown', onKeyDown);
    return () => removeEventListener('keydown', onKeyDown);
  }, []);
}
