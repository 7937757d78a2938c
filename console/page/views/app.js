// The frame of the page: sign-in, the top bar, and the view that the URL names.

import { clientEvents } from '../api/client.js';
import { signOut } from '../api/session.js';
import { OutdatedNotice } from '../components/freshness.js';
import { Empty, Loading } from '../components/messages.js';
import { useCluster } from '../state/cluster.js';
import { useRoute } from '../state/route.js';
import { html, useEffect, useErrorBoundary, useRef, useState } from '../ui.js';
import { CallMap } from './call-map.js';
import { Nodes } from './nodes.js';
import { SignIn } from './sign-in.js';
import { TopBar, VIEWS } from './top-bar.js';
import { Workload } from './workload/workload.js';
import { Workloads } from './workloads.js';

export function App({ initialSession }) {
  const [session, setSession] = useState(initialSession);
  useEffect(() => {
    const end = ({ detail }) => setSession(signOut(session.signIn, detail));
    clientEvents.addEventListener('unauthorized', end);
    return () => clientEvents.removeEventListener('unauthorized', end);
  }, []);
  const [bug] = useErrorBoundary((error) => reportError(error));
  if (bug) {
    return html`
      <${Empty} icon="alert" title="The console has failed">
        This is a bug in Naru: ${bug.message}. <a href=".">Start again</a>
      <//>
    `;
  }
  return session.isSignedIn
    ? html`<${Console} session=${session} onSignOut=${() => setSession(signOut(session.signIn))} />`
    : html`<${SignIn} session=${session} onSignIn=${setSession} />`;
}

function Console({ session, onSignOut }) {
  const { segments, parameters } = useRoute();
  const view = VIEWS.find(({ name }) => name === segments[0]) ?? VIEWS[0];
  const [, ownNamespace, id, tab] = view.name === 'workloads' ? segments : [];
  const chosen = parameters.get('namespace') ?? (session.seesAllNamespaces ? '' : session.namespace);
  const namespace = chosen && id ? ownNamespace : chosen;
  const cluster = useCluster(namespace);
  // The list keeps its filter and order while the user looks at one workload.
  const listSettings = useState({ query: '', group: 'all', sort: { name: 'state', isDescending: false } });
  const main = useRef(null);
  const hasNavigated = useRef(false);

  const title = id ? id.slice(id.indexOf('.') + 1) : view.label;
  useEffect(() => {
    document.title = `${title} · Naru`;
    // The element that had the focus is gone. Keyboard users continue in the new view.
    if (hasNavigated.current && document.activeElement === document.body) {
      (main.current.querySelector('[data-results]') ?? main.current).focus({ preventScroll: true });
    }
    hasNavigated.current = true;
    main.current.scrollTop = 0;
  }, [title, tab]);

  const content = () => {
    if (!cluster) return html`<${Loading} />`;
    if (view.name === 'map') return html`<${CallMap} cluster=${cluster} />`;
    if (view.name === 'nodes') return html`<${Nodes} pods=${namespace ? undefined : cluster.pods} />`;
    if (!id) return html`<${Workloads} cluster=${cluster} namespace=${namespace} settings=${listSettings} />`;
    return html`
      <${Workload} key="${ownNamespace}/${id}" cluster=${cluster} namespace=${ownNamespace} id=${id} tab=${tab}
        parameters=${parameters} />
    `;
  };
  return html`
    <${TopBar} session=${session} view=${view} namespace=${namespace} cluster=${cluster} onSignOut=${onSignOut} />
    <main ref=${main} tabindex="-1">
      <${OutdatedNotice} cluster=${cluster} />
      ${content()}
    </main>
  `;
}
