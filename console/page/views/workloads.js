// All workloads: their state, address and traffic.

import { now } from '../api/client.js';
import { Address, Runtimes, WorkloadStatus } from '../components/badges.js';
import { Search, Segments } from '../components/controls.js';
import { Grid } from '../components/grid.js';
import { Empty, Missing, Notice, TelemetryNotice } from '../components/messages.js';
import { Sparkline } from '../components/sparkline.js';
import * as format from '../model/format.js';
import { STATES } from '../model/health.js';
import { compareText, matcher } from '../model/text.js';
import { INTERVAL_SECONDS, LIST_SECONDS, RATE_SECONDS, summarize, timeSeries } from '../model/traffic.js';
import { workloadHref } from '../state/route.js';
import { html, useMemo } from '../ui.js';
import { TenantUsage } from './usage.js';

const WINDOW = `last ${LIST_SECONDS / 60} min`;
/** The oldest intervals may have left the list by the time of the response, which would look like a drop to zero. */
const CHART_SECONDS = LIST_SECONDS - 2 * INTERVAL_SECONDS;
const GROUPS = { all: 'All', problem: 'Problems', awake: 'Running', asleep: 'Asleep', stopped: 'Stopped' };
/** Starting takes milliseconds. Such a workload keeps its place, so that rows do not jump whenever one wakes up. */
const GROUP_RANKS = { problem: 3, awake: 3, asleep: 3, stopped: 4 };
const stateRank = ({ state, notes }) => ({ failing: 0, degraded: 1 })[state] ?? (notes.length > 0 ? 2 : GROUP_RANKS[STATES[state].group]);

const byName = (one, other) => compareText(one.name, other.name) || compareText(one.key, other.key);
const byTraffic = (field) => (one, other) => (one.traffic?.[field] ?? -1) - (other.traffic?.[field] ?? -1);
const ORDERS = {
  name: byName,
  state: (one, other) => stateRank(one) - stateRank(other),
  rate: byTraffic('rate'),
  errors: byTraffic('errorShare'),
  latency: byTraffic('p95'),
  'cold-starts': byTraffic('coldStarts'),
};

export function Workloads({ cluster, namespace, settings: [settings, setSettings] }) {
  const { workloads, telemetry } = cluster;
  const { query, group, sort } = settings;
  const change = (changes) => setSettings({ ...settings, ...changes });
  const sorted = useMemo(() => {
    const sign = sort.isDescending ? -1 : 1;
    return workloads.toSorted((one, other) => sign * ORDERS[sort.name](one, other) || byName(one, other));
  }, [workloads, sort]);
  const matching = useMemo(() => {
    const isMatch = matcher(query);
    return query ? sorted.filter((workload) => isMatch(searchText(workload))) : sorted;
  }, [sorted, query]);
  const isIn = (name, { state, notes }) => STATES[state].group === name || (name === 'problem' && notes.length > 0);
  const inGroup = (name) => (name === 'all' ? matching : matching.filter((workload) => isIn(name, workload)));

  const usage = namespace && html`<${TenantUsage} namespace=${namespace} />`;
  if (workloads.length === 0) return html`${usage}<${NoWorkloads} cluster=${cluster} namespace=${namespace} />`;
  const groups = Object.entries(GROUPS).map(([value, label]) => ({ value, label, count: format.count(inGroup(value).length) }));
  const onSort = (name) =>
    change({ sort: { name, isDescending: name === sort.name ? !sort.isDescending : !['name', 'state'].includes(name) } });
  return html`
    <h1 class="visually-hidden">Workloads</h1>
    ${!cluster.error && html`<${TelemetryNotice} data=${telemetry} error=${cluster.telemetryError} />`}
    ${cluster.statusError && html`
      <${Notice}>Applications appear as Deployments, because their states cannot be read: ${cluster.statusError.message}<//>
    `}
    ${telemetry && html`<${Totals} telemetry=${telemetry} />`}
    ${usage}
    <div class="toolbar">
      <${Search} label="Filter by name, image or URL" value=${query} onChange=${(query) => change({ query })} />
      <${Segments} label="State" options=${groups} value=${group} onChange=${(group) => change({ group })} />
      <span class="hint">${format.plural(cluster.pods.length, 'pod')}</span>
    </div>
    <${Grid} name="workloads" label="Workloads" columns=${columns(telemetry?.end)} rows=${inGroup(group)} rowHeight=${54}
      filter="${group} ${query}" sort=${sort} onSort=${onSort} onOpen=${(workload) => (location.hash = workloadHref(workload))}
      empty=${html`<${Empty} icon="search" title="No workload matches">Change the filter to see more.<//>`} />
  `;
}

function searchText({ key, containers, addresses }) {
  return [key, ...containers.map(({ image }) => image), ...addresses.map(({ text }) => text)].join(' ');
}

function NoWorkloads({ cluster, namespace }) {
  if (cluster.podsError ?? cluster.error) {
    const subject = namespace ? `workloads in the namespace ${namespace}` : 'workloads';
    return html`<${Missing} subject=${subject} error=${cluster.podsError ?? cluster.error} />`;
  }
  return html`
    <${Empty} icon="workload" title="Nothing runs ${namespace ? `in the namespace ${namespace}` : 'here yet'}">
      Start something, and it appears here at once:<code>naru run hello.wasm</code>
    <//>
  `;
}

function Totals({ telemetry }) {
  const [totals, series] = useMemo(() => {
    const intervals = [...telemetry.byKey.values()].flatMap((traffic) => traffic.intervals);
    return [summarize(intervals, telemetry.end), timeSeries(intervals, telemetry.end, CHART_SECONDS)];
  }, [telemetry]);
  const total = (label, period, value, values, tone) => html`
    <section class="card total">
      <h2>${label}<span class="hint">${period}</span></h2>
      <b>${value}</b>
      <${Sparkline} values=${values} tone=${tone} />
    </section>
  `;
  return html`
    <div class="totals">
      ${total('Requests per second', 'now', format.rate(totals.rate), series.rate, 'accent')}
      ${total('Errors', WINDOW, format.percent(totals.errorShare), series.errorShare, totals.errors > 0 ? 'bad' : 'quiet')}
      ${total('Latency p95', WINDOW, format.latency(totals.p95), series.p95, 'busy')}
      ${total('Cold starts', WINDOW, format.count(totals.coldStarts), series.coldStarts, 'sleep')}
    </div>
  `;
}

function columns(end) {
  const figure = (value, text, tone = '') => html`<span class=${value ? tone : 'faint'}>${text(value)}</span>`;
  const rate = ({ traffic }) => html`
    ${traffic?.requests > 0 && html`<${Sparkline} values=${timeSeries(traffic.intervals, end, CHART_SECONDS).rate} />`}
    ${figure(traffic?.rate, format.rate)}
  `;
  const errors = ({ traffic }) => figure(traffic?.errorShare, format.percent, 'bad text');
  return [
    { name: 'name', label: 'Workload', cell: nameCell },
    { name: 'state', label: 'State', cell: stateCell },
    { name: 'where', label: 'URL', cell: addressCell },
    { name: 'rate', label: 'Requests/s', title: `Mean of the last ${RATE_SECONDS} s; the chart has the ${WINDOW}`, cell: rate },
    { name: 'errors', label: 'Errors', title: WINDOW, cell: errors },
    { name: 'latency', label: 'p95', title: `Latency, ${WINDOW}`, cell: ({ traffic }) => figure(traffic?.p95, format.latency) },
    { name: 'cold-starts', label: 'Cold starts', title: WINDOW, cell: ({ traffic }) => figure(traffic?.coldStarts, format.count) },
  ].map((column) => ({ ...column, isSortable: column.name in ORDERS }));
}

function problemOf({ reason, notes: [note], state }) {
  return reason ? { text: reason, tone: STATES[state].tone } : note && { text: note, tone: 'warn' };
}

const nameCell = (workload) => html`
  <div class="line">
    <a href=${workloadHref(workload)} tabindex="-1" title=${workload.name}>${workload.name}</a>
    <${Runtimes} workload=${workload} />
  </div>
  <small title=${summary(workload)}>${summary(workload)}</small>
  ${problemOf(workload) && html`<small class="problem text ${problemOf(workload).tone}">${problemOf(workload).text}</small>`}
`;

function summary({ namespace, kind, application, cronJob }) {
  const version = application?.version ? `version ${application.version}` : kind;
  const share = application?.isCanary && `${application.trafficPercent}% of requests`;
  return [namespace, version, share, cronJob?.schedule].filter(Boolean).join(' · ');
}

function stateCell(workload) {
  const { state, ready, desired, notes, reason, since } = workload;
  const hasPods = ['problem', 'awake'].includes(STATES[state].group) && desired > 0;
  const pods = hasPods ? `${format.count(ready)} of ${format.plural(desired, 'pod')}` : ['asleep', 'idle'].includes(state) && 'until a request';
  const isFaulty = reason || (since && STATES[state].group === 'problem');
  const detail = isFaulty && since ? `for ${format.age(since, now())} or more` : pods;
  const warnings = !isFaulty && notes.length > 0 && html`<small class="text warn">${format.plural(notes.length, 'warning')}</small>`;
  return html`<${WorkloadStatus} workload=${workload} />${warnings || (detail && html`<small>${detail}</small>`)}`;
}

function addressCell(workload) {
  const { application, addresses: [address, ...others] } = workload;
  const { text: problem, tone } = problemOf(workload) ?? {};
  if (problem && application && address) {
    return html`<${Address} address=${address} tabindex="-1" /><small class="text ${tone}" title=${problem}>${problem}</small>`;
  }
  if (problem) return html`<span class="reason text ${tone}" title=${problem}>${problem}</span>`;
  if (!address) return html`<span class="faint">–</span>`;
  return html`
    <${Address} address=${address} tabindex="-1" />
    <small>${address.via}${others.length > 0 && ` · ${others.length} more`}</small>
  `;
}
