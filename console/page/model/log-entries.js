// Joins log lines into entries, so that a search or a limit never cuts a stack trace.

/**
 * @typedef {object} LogLine
 * @property {string | number} key
 * @property {number} time In microseconds since 1970.
 * @property {string} pod
 * @property {string} text
 * @property {string} [label] Its version and track, if it has them.
 * @property {number} [version]
 * @property {string} [gap] If set, it has no text, and says why lines are missing here.
 * @property {string} [spanId]
 * @property {string} [container]
 * @property {string} [stream]
 */
/** @typedef {LogLine & { texts: string[], endTime: number }} LogEntry */

/** A line that comes later than this after its pod's last one begins an entry, in microseconds. */
const MAX_PAUSE = 1_000_000;
/** A program that indents all its output would otherwise make one endless entry. */
const MAX_ENTRY_LINES = 500;
const CONTINUATION = /^(\s|$|Caused by|stack backtrace:|note: run with |error while executing at wasm|[}\]]$)/;
const GO_FRAME = /^(goroutine \d+ |created by |\[signal |\S+\(.*\)$)/;

/**
 * @param {LogEntry} entry
 * @param {LogLine} line
 */
function isContinuedBy({ texts, endTime }, { text, time }) {
  if (time - endTime > MAX_PAUSE || texts.length >= MAX_ENTRY_LINES) return false;
  const [first, last] = [texts[0], texts[texts.length - 1]];
  const isRustMessage = /panicked at .*:$/.test(last) || (last.startsWith('note: run with ') && text.includes('wasm trap: '));
  const isPythonMessage = first.startsWith('Traceback (') && /^\s/.test(last);
  return CONTINUATION.test(text) || isRustMessage || isPythonMessage || (first.startsWith('panic: ') && GO_FRAME.test(text));
}

/**
 * The newest of `entries` that have `maxLines` lines together.
 * @param {LogEntry[]} entries
 * @param {number} maxLines
 */
function newest(entries, maxLines) {
  let [first, lines] = [entries.length, 0];
  while (first > 0 && lines < maxLines) lines += entries[--first].texts.length;
  return entries.slice(first);
}

/** Collects the newest entries that a filter wants, from lines that arrive in pages. */
export class LogEntries {
  /** @type {LogEntry[]} */
  #wanted = [];
  /**
   * The last entry of each pod. A later line may continue it, and only then make it wanted.
   * @type {Map<string, LogEntry>}
   */
  #open = new Map();
  #isWanted;
  #maxLines;
  /** Whether older entries were dropped for the limit. */
  isCut = false;

  /**
   * @param {(entry: LogEntry) => boolean} isWanted
   * @param {number} maxLines
   */
  constructor(isWanted, maxLines) {
    this.#isWanted = isWanted;
    this.#maxLines = maxLines;
  }

  /** @param {LogLine[]} lines Oldest first. */
  add(lines) {
    /** @type {Set<LogEntry>} */
    const changed = new Set();
    for (const line of lines) {
      const open = this.#open.get(line.pod);
      const isContinued = open && !open.gap && !line.gap && isContinuedBy(open, line);
      const entry = isContinued ? open : { ...line, texts: [], endTime: line.time };
      for (const text of line.text.split('\n')) entry.texts.push(text.replace(/\r$/, ''));
      entry.endTime = line.time;
      this.#open.set(line.pod, entry);
      changed.add(entry);
    }
    const all = [...new Set([...this.#wanted, ...[...changed].filter(this.#isWanted)])];
    this.#wanted = newest(all.sort((one, other) => one.time - other.time), this.#maxLines);
    this.isCut ||= this.#wanted.length < all.length;
    return this;
  }

  /** Oldest first. */
  get entries() {
    return this.#wanted;
  }
}
