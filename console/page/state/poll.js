// Hooks for data that cannot be watched.

import { delay, get } from '../api/client.js';
import { withQuery } from '../api/paths.js';
import { useEffect, useState } from '../ui.js';

const LASTING_ERROR_DELAY = 15_000;
/** The delay is at least this multiple of the time that a load took, so that large clusters are queried less often. */
const LOAD_FACTOR = 3;

/**
 * Returns `{ data, error, loadedAt }` of `load(signal, previousData)`, which runs every `millis` while the tab is visible. All
 * are undefined at first and after `key` has changed. Data outlasts a temporary error. Without a key, nothing is loaded.
 * `loadedAt` is the time at which the data was requested.
 */
export function usePoll(key, millis, load) {
  const [state, setState] = useState({});
  useEffect(() => {
    if (!key) return undefined;
    const controller = new AbortController();
    poll(millis, load, (result) => setState({ key, ...result }), controller.signal);
    return () => controller.abort();
  }, [key]);
  return state.key === key ? state : {};
}

async function poll(millis, load, publish, signal) {
  let data, error, loadedAt;
  while (!signal.aborted) {
    const startedAt = performance.now();
    if (!document.hidden || !(data || error)) {
      try {
        [loadedAt, data, error] = [Date.now(), await load(signal, data), undefined];
      } catch (failure) {
        error = failure;
        if (failure.isLasting) [data, loadedAt] = [];
      }
      if (!signal.aborted) publish({ data, error, loadedAt });
    }
    const elapsed = Math.min(performance.now() - startedAt, 5000);
    await delay(error?.isLasting ? LASTING_ERROR_DELAY : Math.max(millis, LOAD_FACTOR * elapsed), signal);
  }
}

export const useGet = (path, millis) => usePoll(path, millis, (signal) => get(path, signal));

let nextKey = 0;

/**
 * Follows a buffer of the telemetry API, `limit` entries at a time. `data` is `{ items, unreachableNodes }`, with the
 * newest `keep` entries, oldest first. Each gets a `key`, and `followsGap` if entries before it may be missing.
 */
export function useTail(path, { limit, keep }) {
  return usePoll(path, 1000, async (signal, previous) => {
    const page = await get(withQuery(path, { limit, cursor: previous?.cursor }), signal);
    const added = page.items.map((item) => ({ ...item, key: nextKey++ }));
    if (previous && added.length >= limit) added[0].followsGap = true;
    const items = previous && added.length === 0 ? previous.items : [...(previous?.items ?? []), ...added].slice(-keep);
    return { ...page, items };
  });
}
