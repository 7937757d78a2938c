// One workload: its state, and tabs for the rest.

import { now } from '../../api/client.js';
import { Address, Images, Runtimes, WorkloadStatus } from '../../components/badges.js';
import { Notice } from '../../components/messages.js';
import { keyOf } from '../../model/collections.js';
import * as format from '../../model/format.js';
import { STATES } from '../../model/health.js';
import { absentWorkload } from '../../model/workloads.js';
import { href, workloadHref } from '../../state/route.js';
import { html } from '../../ui.js';
import { Imports } from './imports.js';
import { Logs } from './logs.js';
import { Overview } from './overview.js';
import { Requests } from './requests.js';
import { Rollouts } from './rollouts.js';

const TABS = [
  { name: undefined, label: 'Overview', View: Overview },
  { name: 'requests', label: 'Requests', View: Requests },
  { name: 'logs', label: 'Logs', View: Logs },
  { name: 'imports', label: 'Imports', View: Imports },
  { name: 'rollouts', label: 'Rollouts', View: Rollouts },
];
const MAX_ADDRESSES = 3;
const MAX_RUNS = 4;

export function Workload({ cluster, namespace, id, tab, parameters }) {
  const key = keyOf(namespace, id);
  const workload = cluster.byKey.get(key) ?? absentWorkload(namespace, id);
  const { controller, application, canary, cronJob, containers, addresses, state, reason, notes, ready, desired } = workload;
  const current = TABS.find(({ name }) => name === tab) ?? TABS[0];
  const fact = (label, value) => value && html`<div><dt>${label}</dt><dd>${value}</dd></div>`;
  return html`
    <header class="workload-header">
      <nav aria-label="Breadcrumb" class="hint">
        <a href=${href(['workloads'])}>Workloads</a>${' / '}
        <a href=${href(['workloads'], { namespace })}>${namespace}</a> / ${workload.kind}
      </nav>
      <div class="line">
        <h1 title=${workload.name}>${workload.name}</h1>
        <${Runtimes} workload=${workload} />
        <${WorkloadStatus} workload=${workload} />
      </div>
      <dl class="facts">
        ${fact('Pods', desired > 0 && state !== 'completed' && `${format.count(ready)} of ${format.count(desired)} ready`)}
        ${fact('Version', application?.version)}
        ${fact('Canary', canary && canaryLink(canary))}
        ${fact('Schedule', cronJob?.schedule)}
        ${fact('Runs', cronJob && workload.parts.length > 0 && workload.parts.slice(0, MAX_RUNS).map(runLink))}
        ${fact('Image', containers.length > 0 && html`<${Images} images=${containers.map(({ image }) => image)} />`)}
        ${fact('Sleeps after', controller?.idleTimeout)}
        ${addresses.slice(0, MAX_ADDRESSES).map((address) => fact(address.via, html`<${Address} address=${address} />`))}
      </dl>
    </header>
    ${reason && state !== 'starting' && html`<${Notice} tone=${STATES[state].tone}>${reason}<//>`}
    ${notes.map((note) => html`<${Notice}>${note}<//>`)}
    ${canary && html`<p class="hint">Traffic, pods and logs below are the stable version's. The canary has its own page.</p>`}
    ${state === 'gone' && !cluster.podsError && html`
      <${Notice}>It has no pods, and may have been deleted. Nodes keep its requests and logs for a while.<//>
    `}
    <nav class="tabs" aria-label="Workload">
      ${TABS.map(({ name, label }) => html`
        <a href=${workloadHref(workload, name)} aria-current=${name === current.name ? 'page' : undefined}>${label}</a>
      `)}
    </nav>
    <${current.View} workload=${workload} cluster=${cluster} parameters=${parameters} />
  `;
}

const canaryLink = ({ workload, version, percent }) => html`
  <a href=${workloadHref(workload)}>${version ? `version ${version}` : workload.name}</a>
  ${percent !== undefined && `, ${percent}% of requests`}
`;

const runLink = (job, index) => html`
  ${index > 0 && ', '}
  <a href=${workloadHref(job)} title=${job.name}>${format.ago(job.controller.createdAt, now())}</a>
  ${job.state === 'failing' && ' (failed)'}
`;
