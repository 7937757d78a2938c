// Nodes with their capacity, and the members of the control plane.

import { CORE, MEMBERS, METRICS, apiPath } from '../api/paths.js';
import { Status } from '../components/badges.js';
import { Empty, Missing, Notice } from '../components/messages.js';
import * as format from '../model/format.js';
import { quorum, requestedByNode, storesWithoutVote, toNode } from '../model/nodes.js';
import { sumResources } from '../model/quantity.js';
import { compareText } from '../model/text.js';
import { useGet } from '../state/poll.js';
import { useWatches } from '../state/watches.js';
import { html, useMemo } from '../ui.js';
import { Snapshots } from './snapshots.js';

const ROLES = { leader: 'Leader', voter: 'Voter', learner: 'Learner' };

/** `pods` are those of all namespaces, or undefined. */
export const Nodes = ({ pods }) => html`
  <h1 class="visually-hidden">Nodes</h1>
  <${Members} />
  <${NodeList} pods=${pods} />
  <${Snapshots} />
`;

function Reachability({ isReachable, stores }) {
  if (!isReachable) return html`<${Status} tone="bad" label="Unreachable" />`;
  if (stores.length > 0) return html`<${Status} tone="bad" label=${`Not in ${stores.join(', nor in ')}`} />`;
  return html`<${Status} tone="good" label="Reachable" />`;
}

function Members() {
  const { data, error } = useGet(MEMBERS, 3000);
  const health = data && quorum(data.items);
  const isCalm = health?.tone === 'good' || health?.tone === 'quiet';
  return html`
    <div class="section-title"><h2>Control plane</h2>${isCalm && html`<span class="hint">${health.text}</span>`}</div>
    ${health && !isCalm && html`<${Notice} tone=${health.tone}>${health.text}<//>`}
    ${!data && html`<div class="card"><${Missing} subject="members" error=${error} /></div>`}
    ${data && html`
      <div class="cards">
        ${data.items.map(({ name, role, address, is_reachable: isReachable, problems }) => html`
          <section key=${name} class="card member">
            <header>
              <h3 title=${name}>${name}</h3>
              <span class="tag ${role === 'leader' ? 'accent' : 'quiet'}">${ROLES[role]}</span>
              <${Reachability} isReachable=${isReachable} stores=${storesWithoutVote({ problems })} />
            </header>
            ${address && html`<small>${address}</small>`}
          </section>
        `)}
      </div>
    `}
  `;
}

function NodeList({ pods }) {
  const list = useWatches({ nodes: [`${CORE}/nodes`, toNode] })?.nodes;
  const metrics = useGet(`${METRICS}/nodes`, 5000);
  const requested = useMemo(() => pods && requestedByNode(pods), [pods]);
  const usage = new Map(metrics.data?.items.map(({ metadata, usage }) => [metadata.name, sumResources([usage])]));
  const nodes = (list?.items ?? []).toSorted(
    (one, other) => (one.tone === 'good') - (other.tone === 'good') || compareText(one.name, other.name),
  );
  const readyCount = nodes.filter(({ tone }) => tone !== 'bad').length;
  const nothing = list && !list.error
    ? html`<${Empty} icon="node" title="No node has joined">This prints the command for one:<code>naru token create</code><//>`
    : html`<${Missing} subject="nodes" error=${list?.error} />`;
  return html`
    <div class="section-title">
      <h2>Nodes</h2>
      ${nodes.length > 0 && html`<span class="hint">${readyCount} of ${nodes.length} ready</span>`}
    </div>
    ${nodes.length === 0 && html`<div class="card">${nothing}</div>`}
    ${nodes.length > 0 && metrics.error?.isLasting && html`<${Notice}>Cannot load the usage of nodes: ${metrics.error.message}<//>`}
    <div class="cards">
      ${nodes.map((node) => html`
        <${Node} key=${node.name} node=${node} usage=${usage.get(node.name)}
          requested=${requested && (requested.get(node.name) ?? { pods: 0, cpu: 0, memory: 0 })} />
      `)}
    </div>
  `;
}

const Node = ({ node, usage, requested }) => html`
  <section class="card node">
    <header><h3 title=${node.name}>${node.name}</h3><${Status} tone=${node.tone} label=${node.label} /></header>
    <small>${[node.address, node.version].filter(Boolean).join(' · ')}</small>
    ${node.reason && html`<p class="text ${node.tone}">${node.reason}</p>`}
    <${Meter} label="CPU" used=${usage?.cpu} requested=${requested?.cpu} total=${node.allocatable.cpu} text=${format.cores} />
    <${Meter} label="Memory" used=${usage?.memory} requested=${requested?.memory}
      total=${node.allocatable.memory} text=${format.bytes} />
    <${Disk} node=${node} />
    <${Meter} label="Pods" used=${requested?.pods} total=${node.allocatable.pods} text=${format.count} />
    <small>${node.system}</small>
  </section>
`;

/** The disk with the node's data. Space that is reserved for root counts as used, as it does for evictions. */
function Disk({ node }) {
  const { data, error } = useGet(node.tone !== 'bad' && apiPath(CORE, '', 'nodes', node.name, 'proxy', 'stats', 'summary'), 30_000);
  const disk = data?.node?.fs;
  if (!disk) return error && html`<small>Cannot load the usage of its disk: ${error.message}</small>`;
  return html`<${Meter} label="Disk" used=${disk.capacityBytes - disk.availableBytes} total=${disk.capacityBytes} text=${format.bytes} />`;
}

function Meter({ label, used, requested, total, text }) {
  const share = (value) => Math.min(1, value / total || 0);
  const bar = (name, value) => value > 0 && html`<span class=${name} style=${{ width: `${share(value) * 100}%` }}></span>`;
  return html`
    <div class="meter ${share(used) > 0.9 ? 'bad' : share(used) > 0.75 ? 'warn' : 'accent'}">
      <span>${label}</span>
      <span class="hint">${requested > 0 && `${text(requested)} requested · `}<b>${text(used)}</b> of ${text(total)}</span>
      <div class="track">${bar('requested', requested)}${bar('used', used)}</div>
    </div>
  `;
}
