// Says how old the page's data is. A cluster that hangs causes no error for a long time, so only the clock can tell.

import * as format from '../model/format.js';
import { html, useEffect, useState } from '../ui.js';
import { Status } from './badges.js';
import { Notice } from './messages.js';

/**
 * `loadedAt` is the browser's time at which the data was requested.
 * @typedef {{ cluster?: { loadedAt?: number, error?: Error, hasLeader: boolean } }} Props
 */

/** In milliseconds. The page asks every two seconds, and less often where a response takes long. */
const LIVE_AGE = 8000;
const OUTDATED_AGE = 30_000;

/** @param {number | undefined} loadedAt */
function useAge(loadedAt) {
  const [, redraw] = useState(undefined);
  useEffect(() => {
    const timer = setInterval(() => redraw({}), 1000);
    return () => clearInterval(timer);
  }, []);
  return loadedAt === undefined ? undefined : Date.now() - loadedAt;
}

/** @param {Props} props */
export function Freshness({ cluster }) {
  const age = useAge(cluster?.loadedAt);
  if (age === undefined) return html`<${Status} tone=${cluster?.error ? 'bad' : 'quiet'} label=${cluster ? 'No data' : 'Connecting'} />`;
  if (cluster?.error || age > LIVE_AGE) {
    return html`<${Status} tone=${cluster?.error || age > OUTDATED_AGE ? 'bad' : 'warn'} label="Data is ${format.age(0, age)} old" />`;
  }
  return cluster?.hasLeader ? html`<${Status} tone="good" label="Live" />` : html`<${Status} tone="bad" label="No leader" />`;
}

/** @param {Props} props */
export function OutdatedNotice({ cluster }) {
  const age = useAge(cluster?.loadedAt) ?? 0;
  const reason = cluster?.error?.message ?? (age > OUTDATED_AGE && 'the cluster does not respond');
  if (reason) return html`<${Notice} tone="bad">This page is not up to date: ${reason}<//>`;
  return cluster?.hasLeader === false && html`
    <${Notice} tone="bad">The control plane has no leader, so this is the last known state. Running applications go on serving.<//>
  `;
}
