// Draws log entries, and follows their end.

import { Icon } from '../../components/icon.js';
import * as format from '../../model/format.js';
import { shorten } from '../../model/text.js';
import { workloadHref } from '../../state/route.js';
import { html, useLayoutEffect, useMemo, useRef, useState } from '../../ui.js';

/** @import { LogEntry } from '../../model/log-entries.js' */
/** @typedef {{ namespace: string, id: string }} WorkloadName */

const MAX_LINE_LENGTH = 4000;

/**
 * While the user has scrolled up, the entries stand still, until `query` changes.
 * @param {{ workload: WorkloadName, entries: LogEntry[], query: string, empty: unknown }} props
 */
export function LogView({ workload, entries, query, empty }) {
  const element = useRef(null);
  const [paused, setPaused] = useState(undefined);
  const isPaused = paused?.query === query;
  /** @type {LogEntry[]} */
  const shown = isPaused ? paused.entries : entries;
  const rows = useMemo(() => {
    /** @param {number} index */
    const day = (index) => shown[index] && new Date(shown[index].time / 1000).toDateString();
    return shown.map((entry, index) => html`
      <${Entry} key=${entry.key} entry=${entry} day=${day(index) !== day(index - 1) && day(index)} workload=${workload} />
    `);
  }, [shown]);
  useLayoutEffect(() => {
    if (!isPaused) element.current.scrollTop = element.current.scrollHeight;
  }, [shown, isPaused]);
  const onScroll = () => {
    const { scrollTop, scrollHeight, clientHeight } = element.current;
    const isAtEnd = scrollHeight - scrollTop - clientHeight < 8;
    if (isAtEnd === isPaused) setPaused(isAtEnd ? undefined : { entries, query });
  };
  return html`
    <div class="card log-frame">
      <div ref=${element} class="log" role="log" aria-live="off" aria-label="Log" tabindex="0" data-results onScroll=${onScroll}>
        ${shown.length > 0 ? rows : empty}
      </div>
      ${isPaused && html`<button class="primary" onClick=${() => setPaused(undefined)}><${Icon} name="down" />Follow</button>`}
    </div>
  `;
}

/** @param {{ entry: LogEntry, day: string | false, workload: WorkloadName }} props */
function Entry({ entry, day, workload }) {
  return useMemo(() => {
    const heading = day && html`<div class="day">${day}</div>`;
    if (entry.gap) return html`${heading}<div class="gap">${entry.gap}</div>`;
    const time = format.preciseClock(entry.time / 1000);
    const origin = [entry.pod, entry.container, entry.stream].filter(Boolean).join(' · ');
    const link = entry.spanId && workloadHref(workload, 'requests', { request: entry.spanId });
    return html`
      ${heading}
      <div class="log-line ${entry.stream === 'stderr' ? 'stderr' : ''}">
        ${link ? html`<a href=${link} title="Show the request" tabindex="-1">${time}</a>` : html`<span>${time}</span>`}
        <span title=${origin}>${entry.label || entry.pod.split('-').at(-1)?.slice(-8)}</span>
        <span class="message">${entry.texts.map((text, index) => `${index > 0 ? '\n' : ''}${shorten(text, MAX_LINE_LENGTH)}`)}</span>
      </div>
    `;
  }, [entry.key, entry.texts.length, day]);
}
