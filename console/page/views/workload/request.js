// One request: its figures, its failure, the waterfall of its spans, and its log lines.

import { telemetryPath, withQuery } from '../../api/paths.js';
import { HttpStatus } from '../../components/badges.js';
import { Icon } from '../../components/icon.js';
import * as format from '../../model/format.js';
import { panicMessage } from '../../model/logs.js';
import { waterfall } from '../../model/waterfall.js';
import { useTail } from '../../state/poll.js';
import { html } from '../../ui.js';

const MAX_INDENT = 8;

/** Follows the workload's requests. Nodes keep failures apart, so that successes do not displace them. */
export function useRequests(workload, onlyFailed) {
  return useTail(withQuery(telemetryPath(workload, 'requests'), { failed: onlyFailed }), { limit: 200, keep: 1000 });
}

export const Failure = ({ failure: { cause, message, backtrace }, panic }) => html`
  <div class="failure">
    ${panic && html`<p class="panic">${panic}</p>`}
    <p><span class="tag bad">${cause.replaceAll('_', ' ')}</span> ${message}</p>
    ${backtrace && html`<pre tabindex="0" aria-label="Backtrace">${backtrace}</pre>`}
  </div>
`;

export function Request({ workload, request, onClose }) {
  const log = useTail(telemetryPath(workload, 'log'), { limit: 1000, keep: 2000 });
  const lines = log.data?.items.filter((line) => line.spanId === request.spanId) ?? [];
  const fact = (label, value) => html`<div><dt>${label}</dt><dd>${value}</dd></div>`;
  return html`
    <aside class="card panel request" aria-label="Request" tabindex="0">
      <header>
        <${HttpStatus} request=${request} />
        <h2 title=${request.path}>${request.method} ${request.path}</h2>
        ${request.isColdStart && html`<span class="tag sleep">cold start</span>`}
        <button class="icon-button" aria-label="Close" onClick=${onClose}><${Icon} name="close" /></button>
      </header>
      <dl class="facts">
        ${fact('Started', format.preciseClock(Date.parse(request.startedAt)))}
        ${fact('Duration', format.micros(request.durationMicros))}
        ${fact('Queued', format.micros(request.queueMicros))}
        ${fact('CPU time', format.micros(request.cpuMicros))}
        ${fact('Peak memory', format.bytes(request.peakMemoryBytes))}
        ${fact('Pod', request.pod)}
        ${fact('Trace', html`<code>${request.traceId}</code>`)}
      </dl>
      ${request.spans.length > 0 && html`<${Waterfall} key=${request.spanId} request=${request} />`}
      ${request.failure && html`<h3>Failure</h3><${Failure} failure=${request.failure} panic=${panicMessage(request, log.data?.items ?? [])} />`}
      ${lines.length > 0 && html`<h3>Log</h3><pre tabindex="0" aria-label="Log">${lines.map(({ text }) => `${text}\n`)}</pre>`}
    </aside>
  `;
}

function Waterfall({ request }) {
  const { rows, durationMicros } = waterfall(request.spans);
  const tone = ({ id, isError, startMicros, durationMicros }) => {
    if (isError) return 'bad';
    if (id === request.spanId) return 'accent';
    if (startMicros >= 0) return 'busy';
    return request.isColdStart && startMicros + durationMicros <= 0 ? 'sleep' : 'quiet';
  };
  const row = ({ span, depth, left, width }) => html`
    <details class=${tone(span)}>
      <summary>
        <span title=${span.name} style=${{ paddingLeft: `${Math.min(depth, MAX_INDENT) * 12}px` }}>${span.name}</span>
        <span class="lane"><span class="bar" style=${{ left: `${left * 100}%`, width: `${width * 100}%` }}></span></span>
        <span class="number">${format.micros(span.durationMicros)}</span>
      </summary>
      <dl>
        <dt>span</dt><dd>${span.id}</dd>
        ${Object.entries(span.attributes ?? {}).map(([name, value]) => html`<dt>${name}</dt><dd>${value}</dd>`)}
      </dl>
    </details>
  `;
  return html`
    <div class="waterfall">
      <div class="axis">
        <h3>Spans</h3>
        <span class="hint">${[0, 0.5, 1].map((share) => html`<span>${format.micros(share * durationMicros)}</span>`)}</span>
      </div>
      ${rows.map(row)}
    </div>
  `;
}
