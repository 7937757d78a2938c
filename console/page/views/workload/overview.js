// A workload's charts, its last trap, its pods and its peers.

import { get, now } from '../../api/client.js';
import { METRICS, apiPath, telemetryPath, withQuery } from '../../api/paths.js';
import { Status } from '../../components/badges.js';
import { Chart } from '../../components/chart.js';
import { TelemetryNotice } from '../../components/messages.js';
import { intervalsSince } from '../../model/applications.js';
import { describePeer } from '../../model/call-graph.js';
import * as format from '../../model/format.js';
import { explainPod } from '../../model/health.js';
import { panicMessage } from '../../model/logs.js';
import { sumResources } from '../../model/quantity.js';
import { compareText } from '../../model/text.js';
import { KEPT_SECONDS, LIST_SECONDS, intervalStart, summarize, timeSeries } from '../../model/traffic.js';
import { labelSelector } from '../../model/workloads.js';
import { useGet, usePoll } from '../../state/poll.js';
import { workloadHref } from '../../state/route.js';
import { html, useMemo, useRef } from '../../ui.js';
import { Queues } from './queues.js';
import { Failure, useRequests } from './request.js';
import { Tracks } from './tracks.js';

const MAX_ROWS = 12;
const MAX_LOG_LINES = 1000;

async function loadTraffic(workload, signal) {
  const end = intervalStart(now());
  const record = await get(telemetryPath(workload), signal).catch((error) => {
    if (error.code !== 404) throw error;
  });
  return { intervals: [], calls: [], routes: [], ...record, end };
}

/** Returns `{ panic, loads }`. The log is read twice at most: the panic's lines may reach the node after the trap. */
async function loadPanic(workload, trap, signal, previous = { loads: 0 }) {
  if (previous.panic || previous.loads >= 2) return previous;
  const { items } = await get(withQuery(telemetryPath(workload, 'log'), { limit: MAX_LOG_LINES }), signal);
  return { panic: panicMessage(trap, items), loads: previous.loads + 1 };
}

/** Follows the newest failure, with its panic. Both change together, so that frequent traps do not make the card flicker. */
function useLastTrap(workload) {
  const since = workload.application?.countedSince ?? 0;
  const trap = useRequests(workload, true).data?.items.findLast((request) => request.failure && request.sequence / 1000 >= since);
  const { data, error } = usePoll(trap?.spanId, 2000, (signal, previous) => loadPanic(workload, trap, signal, previous));
  const shown = useRef(undefined);
  if (!trap || data || error || !shown.current) shown.current = trap && { ...trap, panic: data?.panic };
  return shown.current;
}

export function Overview({ workload, cluster }) {
  const traffic = usePoll(telemetryPath(workload), 2000, (signal) => loadTraffic(workload, signal));
  const { application } = workload;
  const lastTrap = useLastTrap(workload);
  return html`
    ${!cluster.error && html`<${TelemetryNotice} data=${cluster.telemetry} error=${traffic.error ?? cluster.telemetryError} />`}
    ${application && html`<${Tracks} workload=${workload} workloads=${cluster.workloads} />`}
    ${traffic.data && cluster.telemetry && html`<${Charts} traffic=${traffic.data} application=${application} />`}
    ${lastTrap && html`
      <section class="card panel last-trap">
        <header>
          <h2>${lastTrap.failure.cause === 'gateway' ? 'Last failure' : 'Last trap'}</h2>
          <span class="hint">${format.ago(lastTrap.sequence / 1000, now())} · ${lastTrap.method} ${lastTrap.path}</span>
          <a href=${workloadHref(workload, 'requests', { failed: true, request: lastTrap.spanId })}>Show the request</a>
        </header>
        <${Failure} failure=${lastTrap.failure} panic=${lastTrap.panic} />
      </section>
    `}
    <div class="pair">
      <${Pods} workload=${workload} warnings=${cluster.warnings} />
      ${traffic.data && cluster.telemetry && html`<${Peers} traffic=${traffic.data} workload=${workload} />`}
    </div>
    ${application && html`<${Queues} workload=${workload} cluster=${cluster} />`}
    ${application?.dataNotes.map((note) => html`<p class="card panel hint">${format.capitalized(note)}</p>`)}
  `;
}

/** An application's charts begin with its version. */
function Charts({ traffic, application }) {
  const intervals = useMemo(() => intervalsSince(traffic.intervals, application?.countedSince), [traffic, application?.countedSince]);
  const [totals, series, seconds] = useMemo(() => {
    const { end } = traffic;
    // The axis grows with the record, so that a new workload's traffic is not a sliver at the right edge.
    const recorded = Math.ceil((end - (intervals[0]?.start ?? end)) / 60) * 60;
    const seconds = Math.min(KEPT_SECONDS, Math.max(LIST_SECONDS, recorded));
    return [summarize(intervals, end), timeSeries(intervals, end, seconds), seconds];
  }, [intervals]);
  if (intervals.length === 0) {
    const subject = application?.version ? ` to version ${application.version}` : '';
    return html`<p class="card panel hint">No requests${subject} in the last ${KEPT_SECONDS / 60} min. Charts appear with the first one.</p>`;
  }
  const period = `last ${seconds / 60} min`;
  const line = (field, label, tone) => ({ label, tone, values: series[field], summary: totals[field] });
  const percentiles = [line('p50', 'p50', 'accent'), line('p95', 'p95', 'busy'), line('p99', 'p99', 'warn')];
  const chart = (title, lines, text, minTop, isBars) => html`
    <${Chart} title=${title} times=${series.times} series=${lines} format=${text} minTop=${minTop} isBars=${isBars} />
  `;
  return html`
    <div class="pair">
      ${chart('Requests per second', [line('rate', 'now', 'accent')], format.rate, 1)}
      ${chart('Latency', percentiles, format.latency, 0.001)}
      ${chart('Errors', [line('errorShare', period, 'bad')], format.percent, 0.01)}
      ${chart('Cold starts', [line('coldStarts', period, 'sleep')], format.count, 2, true)}
    </div>
  `;
}

function podStatus(pod, problem) {
  if (pod.isTerminating) return { tone: 'quiet', label: 'Stopping' };
  if (pod.isReady) return { tone: 'good', label: 'Ready' };
  if (!problem) return { tone: 'quiet', label: 'Completed' };
  return problem.isFailure ? { tone: 'bad', label: 'Failing' } : { tone: 'busy', label: 'Starting' };
}

const more = (rows) => rows.length > MAX_ROWS && html`<p class="hint">and ${format.count(rows.length - MAX_ROWS)} more</p>`;

function Pods({ workload, warnings }) {
  const pods = useMemo(
    () => workload.pods.toSorted((one, other) => Boolean(other.problem) - Boolean(one.problem) || compareText(one.name, other.name)),
    [workload.pods],
  );
  const path = withQuery(apiPath(METRICS, workload.namespace, 'pods'), { labelSelector: labelSelector(workload) });
  const metrics = useGet(pods.length > 0 ? path : undefined, 10_000).data?.items;
  const row = (pod) => {
    const containers = metrics?.find(({ metadata }) => metadata.name === pod.name)?.containers;
    const usage = containers && sumResources(containers.map((container) => container.usage));
    const problem = explainPod(pod, warnings);
    return html`
      <tr key=${pod.uid}>
        <td class="wide" title=${pod.name}>${pod.name}</td>
        <td title=${problem?.text}><${Status} ...${podStatus(pod, problem)} /></td>
        <td>${pod.node ?? '–'}</td>
        <td class="number">${format.cores(usage?.cpu)}</td>
        <td class="number">${format.bytes(usage?.memory)}</td>
        <td class="number">${pod.restarts}</td>
        <td class="number">${format.age(pod.createdAt, now())}</td>
      </tr>
    `;
  };
  return html`
    <section class="card panel">
      <header><h2>Pods</h2></header>
      ${pods.length === 0 && html`
        <p class="hint">${workload.state === 'asleep' ? 'None while it sleeps. The next request starts one.' : 'None.'}</p>
      `}
      ${pods.length > 0 && html`
        <table>
          <thead>
            <tr>
              <th>Name</th><th>State</th><th>Node</th>
              ${['CPU', 'Memory', 'Restarts', 'Age'].map((label) => html`<th class="number">${label}</th>`)}
            </tr>
          </thead>
          <tbody>${pods.slice(0, MAX_ROWS).map(row)}</tbody>
        </table>
      `}
      ${more(pods)}
    </section>
  `;
}

function Peers({ traffic: { routes, calls }, workload }) {
  const peers = [...routes, ...calls].sort((one, other) => other.requests - one.requests);
  const row = (call) => {
    const { key, name, detail } = describePeer(call, workload);
    return html`
      <tr key=${key}>
        <td class="wide" title=${name}><span class="hint">${call.peerKind === 'route' ? 'from' : 'to'}</span> ${name}</td>
        <td class="hint">${detail}</td>
        <td class="number">${format.count(call.requests)}</td>
        <td class="number ${call.errors > 0 ? 'text bad' : 'faint'}">${format.count(call.errors)}</td>
      </tr>
    `;
  };
  return html`
    <section class="card panel">
      <header><h2>Routes and outgoing calls</h2><span class="hint">last ${KEPT_SECONDS / 60} min</span></header>
      ${peers.length === 0 && html`<p class="hint">None.</p>`}
      ${peers.length > 0 && html`
        <table>
          <thead><tr><th>Peer</th><th>Kind</th><th class="number">Calls</th><th class="number">Failed</th></tr></thead>
          <tbody>${peers.slice(0, MAX_ROWS).map(row)}</tbody>
        </table>
      `}
      ${more(peers)}
    </section>
  `;
}
