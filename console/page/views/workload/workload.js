// One workload: its state, and tabs for the rest.

import { now } from '../../api/client.js';
import { Address, Images, Runtimes, WorkloadStatus } from '../../components/badges.js';
import { Notice } from '../../components/messages.js';
import { otherMembers } from '../../model/applications.js';
import { keyOf } from '../../model/collections.js';
import * as format from '../../model/format.js';
import { STATES } from '../../model/health.js';
import { absentWorkload } from '../../model/workloads.js';
import { href, workloadHref } from '../../state/route.js';
import { html } from '../../ui.js';
import { ApplicationLog } from './application-log.js';
import { History } from './history.js';
import { Imports } from './imports.js';
import { Logs } from './logs.js';
import { Overview } from './overview.js';
import { Requests } from './requests.js';
import { Rollouts } from './rollouts.js';

const TABS = [
  { name: undefined, label: 'Overview', View: Overview },
  { name: 'requests', label: 'Requests', View: Requests },
  { name: 'logs', label: 'Logs', View: Logs, ApplicationView: ApplicationLog },
  { name: 'imports', label: 'Imports', View: Imports },
  { name: 'rollouts', label: 'Rollouts', View: Rollouts, ApplicationView: History },
];
const MAX_ADDRESSES = 3;
const MAX_RUNS = 4;
const MAX_MEMBERS = 12;
const ENGINES = new Map([['wasmtime', 'WebAssembly on wasmtime'], ['workerd', 'JavaScript on workerd'], ['linux', 'Linux container']]);

export function Workload({ cluster, namespace, id, tab, parameters }) {
  const key = keyOf(namespace, id);
  const workload = cluster.byKey.get(key) ?? absentWorkload(namespace, id);
  const { controller, application, cronJob, containers, addresses, state, reason, since, notes, ready, desired } = workload;
  const current = TABS.find(({ name }) => name === tab) ?? TABS[0];
  const View = (application && current.ApplicationView) || current.View;
  const members = application ? otherMembers(workload, cluster.workloads) : [];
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
        ${fact('Engine', ENGINES.get(application?.engine))}
        ${fact('Other members', members.length > 0 && memberLinks(members))}
        ${fact('Schedule', cronJob?.schedule)}
        ${fact('Runs', cronJob && workload.parts.length > 0 && workload.parts.slice(0, MAX_RUNS).map(runLink))}
        ${fact('Image', containers.length > 0 && html`<${Images} images=${containers.map(({ image }) => image)} />`)}
        ${fact('Sleeps after', controller?.idleTimeout)}
        ${addresses.slice(0, MAX_ADDRESSES).map((address) => fact(address.via, html`<${Address} address=${address} />`))}
      </dl>
    </header>
    ${reason && state !== 'starting' && html`<${Notice} tone=${STATES[state].tone}>${reason}${sinceHint(since)}<//>`}
    ${notes.map((note) => html`<${Notice}>${note}${!reason && note === application?.rolloutProblem && sinceHint(since)}<//>`)}
    ${state === 'gone' && !cluster.podsError && html`
      <${Notice}>It has no pods, and may have been deleted. Nodes keep its requests and logs for a while.<//>
    `}
    <nav class="tabs" aria-label="Workload">
      ${TABS.map(({ name, label }) => html`
        <a href=${workloadHref(workload, name)} aria-current=${name === current.name ? 'page' : undefined}>${label}</a>
      `)}
    </nav>
    <${View} workload=${workload} cluster=${cluster} parameters=${parameters} />
  `;
}

const sinceHint = (since) =>
  since && html`<small class="since">Since ${format.dateAndClock(since)} (${format.ago(since, now())}), or earlier</small>`;

const memberLinks = (members) => html`
  <span class="members">
    ${members.slice(0, MAX_MEMBERS).map((member) => html`
      <a key=${member.key} class="status ${STATES[member.state].tone}" title=${STATES[member.state].label} href=${workloadHref(member)}>${member.name}</a>
    `)}
    ${members.length > MAX_MEMBERS && `and ${format.count(members.length - MAX_MEMBERS)} more`}
  </span>
`;

const runLink = (job, index) => html`
  ${index > 0 && ', '}
  <a href=${workloadHref(job)} title=${job.name}>${format.ago(job.controller.createdAt, now())}</a>
  ${job.state === 'failing' && ' (failed)'}
`;
