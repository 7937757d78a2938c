// An application's log on disk, with a search and a time range. Both are in the URL, so that a reload or a link keeps them.

import { searchArchive } from '../../api/archive.js';
import { now } from '../../api/client.js';
import { Search } from '../../components/controls.js';
import { Empty, Missing, TelemetryNotice } from '../../components/messages.js';
import { sum } from '../../model/collections.js';
import * as format from '../../model/format.js';
import { matcher } from '../../model/text.js';
import { usePoll } from '../../state/poll.js';
import { workloadHref } from '../../state/route.js';
import { html, useEffect, useState } from '../../ui.js';
import { useHistory } from './history.js';
import { LogView } from './log-view.js';

/** @import { ArchiveReader, LogQuery } from '../../api/archive.js' */
/** @import { ApplicationRow } from './history.js' */
/**
 * `last` is a key of `RANGES`. With `between`, `from` and `to` are microseconds since 1970. Any of them may be empty.
 * @typedef {Record<'search' | 'version' | 'last' | 'from' | 'to', string>} LogFilter
 */
/** @typedef {{ currentTarget: { value: string } }} FieldEvent */

const RANGES = new Map([
  ['', { label: 'All that is kept', minutes: Infinity }],
  ['15m', { label: 'Last 15 minutes', minutes: 15 }],
  ['1h', { label: 'Last hour', minutes: 60 }],
  ['24h', { label: 'Last 24 hours', minutes: 24 * 60 }],
  ['between', { label: 'Between…', minutes: Infinity }],
]);
/** A search reads the log, so it waits this long for the next key, in milliseconds. */
const TYPING_DELAY = 250;

/** @param {{ workload: ApplicationRow, parameters: URLSearchParams }} props */
export function ApplicationLog({ workload, parameters }) {
  /** @type {[LogFilter, (filter: LogFilter) => void]} */
  const [filter, setFilter] = useState(initialFilter(workload, parameters));
  const [typed, setTyped] = useState(filter.search);
  // The user has edited the address, or followed a link to this tab.
  useEffect(() => {
    const linked = initialFilter(workload, parameters);
    setFilter(linked);
    setTyped(linked.search);
  }, [parameters]);
  /** @param {Partial<LogFilter>} changes */
  const change = (changes) => {
    const changed = { ...filter, ...changes };
    history.replaceState(null, '', workloadHref(workload, 'logs', changed));
    setFilter(changed);
  };
  useEffect(() => {
    const timer = typed === filter.search ? undefined : setTimeout(() => change({ search: typed }), TYPING_DELAY);
    return () => clearTimeout(timer);
  }, [typed, filter]);
  const key = JSON.stringify(filter);
  const { reader, isSearching, error } = useArchive(key, () => toQuery(workload, filter));
  const entries = reader?.entries ?? [];

  const empty = () => {
    if (isSearching) return html`<${Missing} subject="the log" error=${error} />`;
    if (Object.values(filter).some(Boolean)) return html`<${Empty} icon="search" title="No line matches">Change the search or the time to see more.<//>`;
    return html`<${Empty} icon="lines" title="Nothing was logged">Lines appear here as they are written.<//>`;
  };
  const progress = () => {
    if (reader && error) return `Not up to date: ${error.message}`;
    if (isSearching) return reader && `Searching before ${format.dateAndClock(reader.since / 1000)}…`;
    return format.plural(sum(entries.map(({ texts }) => texts.length)), 'line');
  };
  const showEarlier = () => change({ last: 'between', from: String(toQuery(workload, filter).from), to: String(entries[0].time) });
  return html`
    <${TelemetryNotice} data=${reader} />
    <div class="toolbar">
      <${Search} label="Search the log" value=${typed} onChange=${setTyped} />
      <${VersionChoice} workload=${workload} value=${filter.version} onChange=${(/** @type {string} */ version) => change({ version })} />
      <select aria-label="Time" value=${filter.last}
        onChange=${(/** @type {FieldEvent} */ event) => change({ last: event.currentTarget.value, from: '', to: '' })}>
        ${[...RANGES].map(([value, { label }]) => html`<option value=${value}>${label}</option>`)}
      </select>
      ${filter.last === 'between' && html`
        <${TimeField} label="From" value=${filter.from} onChange=${(/** @type {string} */ from) => change({ from })} />
        <${TimeField} label="To" value=${filter.to} onChange=${(/** @type {string} */ to) => change({ to })} />
      `}
      <span class="hint">${progress()}</span>
      ${reader?.isCut && html`<button class="button" onClick=${showEarlier}>Show earlier lines</button>`}
    </div>
    <${LogView} workload=${workload} entries=${entries} query=${key} empty=${empty()} />
  `;
}

/**
 * @param {ApplicationRow} workload
 * @param {URLSearchParams} parameters
 * @returns {LogFilter}
 */
function initialFilter({ application: { isCanary, version } }, parameters) {
  const [search, last, from, to] = ['search', 'last', 'from', 'to'].map((name) => parameters.get(name) ?? '');
  const ownVersion = isCanary && parameters.size <= Number(parameters.has('namespace')) ? String(version ?? '') : '';
  return { search, version: parameters.get('version') ?? ownVersion, last: RANGES.has(last) ? last : '', from, to };
}

/** @param {string} text */
const micros = (text) => (Number.isSafeInteger(Number(text)) && Number(text) > 0 ? Number(text) : undefined);

/**
 * @param {ApplicationRow} workload
 * @param {LogFilter} filter
 * @returns {LogQuery}
 */
function toQuery({ namespace, application: { name, createdAt } }, { search, version, last, from, to }) {
  const isMatch = matcher(search);
  const start = (now() - (RANGES.get(last)?.minutes ?? Infinity) * 60_000) * 1000;
  return {
    namespace,
    name,
    // Hosts may still have the lines of a deleted application of the same name.
    from: Math.max(createdAt * 1000, start, micros(from) ?? 0),
    to: micros(to) ?? Infinity,
    isWanted: (entry) => (!version || String(entry.version) === version) && isMatch(`${entry.pod} ${entry.texts.join('\n')}`),
  };
}

/**
 * Searches whenever `key` changes, and then follows the log. While it searches, `reader` has the newest part of the result.
 * @param {string} key
 * @param {() => LogQuery} query
 * @returns {{ reader?: ArchiveReader, isSearching: boolean, error?: Error }}
 */
function useArchive(key, query) {
  const [partial, setPartial] = useState(undefined);
  /** @type {(signal: AbortSignal, previous?: ArchiveReader) => Promise<ArchiveReader>} */
  const load = (signal, previous) => previous?.catchUp(signal) ?? searchArchive(query(), (reader) => setPartial({ key, reader }), signal);
  const { data, error } = usePoll(key, 1000, load);
  return { reader: data ?? (partial?.key === key ? partial.reader : undefined), isSearching: !data, error };
}

/** @param {{ workload: ApplicationRow, value: string, onChange: (value: string) => void }} props */
function VersionChoice({ workload, value, onChange }) {
  const known = useHistory(workload).data?.items.map(({ version }) => String(version)) ?? [];
  return html`
    <select aria-label="Version" value=${value} onChange=${(/** @type {FieldEvent} */ event) => onChange(event.currentTarget.value)}>
      <option value="">All versions</option>
      ${[...new Set([...known.reverse(), value])].filter(Boolean).map((number) => html`<option key=${number} value=${number}>Version ${number}</option>`)}
    </select>
  `;
}

/** @param {{ label: string, value: string, onChange: (value: string) => void }} props */
function TimeField({ label, value, onChange }) {
  const millis = (micros(value) ?? 0) / 1000;
  const local = millis > 0 ? new Date(millis - new Date(millis).getTimezoneOffset() * 60_000).toISOString().slice(0, 19) : '';
  /** @param {FieldEvent} event */
  const choose = ({ currentTarget }) => onChange(currentTarget.value && String(Date.parse(currentTarget.value) * 1000));
  // With `value`, each new render would reset a date that the user has only half typed.
  const field = html`<input type="datetime-local" step="1" defaultValue=${local} onChange=${choose} />`;
  return html`<label class="line"><span class="hint">${label}</span>${field}</label>`;
}
