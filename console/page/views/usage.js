// The sums of `naru tenant usage`. Other namespaces have none, and a tenant's own users may not read them.

import { get, now } from '../api/client.js';
import { TELEMETRY, apiPath, withQuery } from '../api/paths.js';
import * as format from '../model/format.js';
import { usePoll } from '../state/poll.js';
import { html } from '../ui.js';

/** @typedef {{ requests: number, cpuMicroseconds: number, bytesSent: number }} UsageCounts */
/** @typedef {{ total: UsageCounts, hours: { dataBytes: number, keyValueBytes: number, volumeBytes: number }[] }} UsageReport */

const HOURS = 24;

/** @param {{ namespace: string }} props */
export function TenantUsage({ namespace }) {
  const path = apiPath(TELEMETRY, namespace, 'usage');
  /** @param {AbortSignal} signal */
  const load = (signal) => get(withQuery(path, { sinceTime: new Date(now() - HOURS * 3_600_000).toISOString() }), signal);
  /** @type {UsageReport | undefined} */
  const report = usePoll(path, 5000, load).data;
  if (!report) return null;
  const stored = report.hours.at(-1);
  const facts = [
    ['Requests', format.count(report.total.requests)],
    ['CPU time', format.micros(report.total.cpuMicroseconds)],
    ['Sent', format.bytes(report.total.bytesSent)],
    ['Data', format.bytes(stored?.dataBytes)],
    ['Key-value', format.bytes(stored?.keyValueBytes)],
    ['Volumes', format.bytes(stored?.volumeBytes)],
  ];
  return html`
    <section class="card panel usage" aria-label="Usage">
      <header><h2>Usage of the tenant</h2><span class="hint">last ${HOURS} h; sizes of this hour</span></header>
      <dl class="facts">${facts.map(([label, value]) => html`<div><dt>${label}</dt><dd>${value}</dd></div>`)}</dl>
    </section>
  `;
}
