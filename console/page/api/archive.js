// Reads the log that hosts keep on disk for an application, as `naru logs` does.
//
// The API returns lines from a time on, and cannot search. So the page searches, and begins with the last minute, since most
// readers want the newest lines of a log that may have millions.

import { trackId } from '../model/applications.js';
import { LogEntries } from '../model/log-entries.js';
import { get, now } from './client.js';
import { TELEMETRY, apiPath, withQuery } from './paths.js';

/** @import { LogEntry } from '../model/log-entries.js' */
/**
 * Times are in microseconds since 1970. `to` is infinite while the log is followed.
 * @typedef {{ namespace: string, name: string, from: number, to: number, isWanted: (entry: LogEntry) => boolean }} LogQuery
 */
/** @typedef {{ sequence: number, time: number, node: string, pod: string, version?: number, text: string, gap?: string }} ArchivedLine */
/** @typedef {{ items: ArchivedLine[], hasMore: boolean, lastSequence: number, cursor: string, unreachableNodes: string[] }} ArchivePage */

const MAX_LINES = 2000;
const PAGE_LINES = 1000;
const FIRST_SPAN = 60_000_000;
/** Each pass reads the lines of the one before again. With this factor, that adds a seventh to the work. */
const SPAN_GROWTH = 8;
/** @type {Record<string, string>} */
const GAPS = {
  dropped: 'dropped lines here: they came too fast, or its disk was full or slow',
  removed: 'no longer has earlier lines: they were too old, or too many',
  damaged: 'cannot read some lines here: it lost power, or its disk has damaged them',
};

/** The wanted entries of both tracks from one time on. */
export class ArchiveReader {
  #query;
  #found;
  #tracks = ['stable', 'canary'].map((name) => ({ name, cursor: '', isDone: false }));
  /** @type {string[]} */
  unreachableNodes = [];

  /**
   * @param {LogQuery} query
   * @param {number} since
   */
  constructor(query, since) {
    this.#query = query;
    this.since = since;
    this.#found = new LogEntries((entry) => entry.time < query.to && (Boolean(entry.gap) || query.isWanted(entry)), MAX_LINES);
  }

  get entries() {
    return this.#found.entries;
  }

  /** Whether the range has older entries than fit. */
  get isCut() {
    return this.#found.isCut;
  }

  /**
   * Reads the lines that were added since the last call.
   * @param {AbortSignal} signal
   */
  async catchUp(signal) {
    const { namespace, name, to } = this.#query;
    const sinceTime = new Date(this.since / 1000).toISOString();
    const unreachable = [];
    for (const track of this.#tracks) {
      const path = apiPath(TELEMETRY, namespace, 'workloads', trackId(name, track.name), 'log');
      // An application may write faster than the page reads, so a pass ends with the line that was the last at its start.
      let end;
      while (!track.isDone) {
        /** @type {ArchivePage} */
        const page = await get(withQuery(path, { sinceTime, limit: PAGE_LINES, cursor: track.cursor }), signal);
        const last = page.items.at(-1);
        if (last) this.#found.add(page.items.map((line) => toLine(line, track.name)));
        unreachable.push(...page.unreachableNodes);
        end ??= page.lastSequence;
        track.cursor = page.cursor;
        track.isDone = Boolean(last && last.time >= to && page.unreachableNodes.length === 0);
        if (!page.hasMore || !last || last.sequence > end || last.time >= to) break;
      }
    }
    this.unreachableNodes = [...new Set(unreachable)];
    return this;
  }
}

/**
 * @param {ArchivedLine} line
 * @param {string} track
 */
function toLine({ sequence, time, node, pod, version, text, gap }, track) {
  const label = [version && `v${version}`, track === 'canary' && track].filter(Boolean).join(' ');
  const key = `${track} ${node} ${sequence}`;
  return { key, time, pod, version, label, text, gap: gap && `The host ${node} ${GAPS[gap] ?? 'lacks lines here'}` };
}

/**
 * Reads ever longer spans before the end of the range, until one is the whole range or has more entries than fit.
 * @param {LogQuery} query
 * @param {(partial: ArchiveReader) => void} onProgress
 * @param {AbortSignal} signal
 */
export async function searchArchive(query, onProgress, signal) {
  const end = Math.min(query.to, now() * 1000);
  for (let span = FIRST_SPAN; ; span *= SPAN_GROWTH) {
    const reader = await new ArchiveReader(query, Math.max(query.from, end - span)).catchUp(signal);
    if (reader.isCut || reader.since === query.from) return reader;
    onProgress(reader);
  }
}
