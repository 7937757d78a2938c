// The revisions of a workload that is no application, newest first.

import { now } from '../../api/client.js';
import { APPS, apiPath, withQuery } from '../../api/paths.js';
import { Images, Status } from '../../components/badges.js';
import { Empty, Missing } from '../../components/messages.js';
import * as format from '../../model/format.js';
import { STATES } from '../../model/health.js';
import { rollouts, toRevision } from '../../model/rollouts.js';
import { labelSelector } from '../../model/workloads.js';
import { useWatches } from '../../state/watches.js';
import { html } from '../../ui.js';

const RESOURCES = { Deployment: 'replicasets', StatefulSet: 'controllerrevisions', DaemonSet: 'controllerrevisions' };

export function Rollouts({ workload }) {
  const resource = RESOURCES[workload.controller?.kind];
  const reason = workload.state === 'gone' ? 'It does not exist any more.' : 'Only applications, Deployments, StatefulSets and DaemonSets have revisions.';
  const none = html`<${Empty} icon="lines" title="No rollouts">${reason}<//>`;
  return html`<div class="card">${resource ? html`<${Revisions} workload=${workload} resource=${resource} />` : none}</div>`;
}

function Revisions({ workload, resource }) {
  const path = withQuery(apiPath(APPS, workload.namespace, resource), { labelSelector: labelSelector(workload) });
  const list = useWatches({ revisions: [path, toRevision] })?.revisions;
  if (!list || (list.error && list.items.length === 0)) return html`<${Missing} subject="rollouts" error=${list?.error} />`;
  const revisions = rollouts(workload, list.items);
  const isRollingOut = revisions.slice(1).some(({ pods }) => pods.length > 0);
  const status = ({ pods }, index) => {
    if (index > 0) return { tone: 'quiet', label: pods.length > 0 ? 'Being replaced' : 'Replaced' };
    if (['failing', 'degraded'].includes(workload.state)) return STATES[workload.state];
    return isRollingOut ? { tone: 'busy', label: 'Rolling out' } : { tone: 'good', label: 'Current' };
  };
  const item = (revision, index) => {
    const { name, number, createdAt, images, cause, changes, pods } = revision;
    const ready = format.count(pods.filter((pod) => pod.isReady).length);
    return html`
      <li key=${name} class=${status(revision, index).tone}>
        <div class="line">
          <h2>Revision ${number}</h2>
          <${Status} ...${status(revision, index)} />
          ${pods.length > 0 && html`<span class="hint">${ready} of ${format.plural(pods.length, 'pod')} ready</span>`}
          <time class="hint" title=${new Date(createdAt).toLocaleString()}>created ${format.ago(createdAt, now())}</time>
        </div>
        ${cause && html`<p>${cause}</p>`}
        <code><${Images} images=${images} /></code>
        ${changes.length > 0 && html`<p class="hint">Changed: ${changes.join(', ')}</p>`}
      </li>
    `;
  };
  return html`<ol class="rollouts">${revisions.map(item)}</ol>`;
}
