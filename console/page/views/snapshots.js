// The newest scheduled snapshot in each place, as the API serves them for `naru status`.

import { now } from '../api/client.js';
import { NARU } from '../api/paths.js';
import { Missing } from '../components/messages.js';
import * as format from '../model/format.js';
import { useGet } from '../state/poll.js';
import { html } from '../ui.js';

/** @typedef {{ time: string, bucket?: string, server?: string, path?: string }} Snapshot */

/** @param {Snapshot} snapshot */
const place = ({ bucket, server, path }) => bucket ?? `${path} on ${server}`;

/** @param {Snapshot} snapshot */
const age = ({ time }) => format.age(Date.parse(time), now());

export function Snapshots() {
  const { data, error } = useGet(`${NARU}/status/snapshots`, 5000);
  /** @type {Snapshot[]} */
  const snapshots = data?.items ?? [];
  const [newest] = snapshots;
  const uploaded = snapshots.find(({ bucket }) => bucket);
  return html`
    <div class="section-title"><h2>Snapshots</h2></div>
    <section class="card panel snapshots" aria-label="Snapshots">
      ${!data && html`<${Missing} subject="snapshots" error=${error} />`}
      ${data && !newest && html`<p>None yet.</p>`}
      ${newest && html`<p>The newest is <b>${age(newest)}</b> old, in ${place(newest)}.</p>`}
      ${uploaded && uploaded !== newest && html`<p>That in ${place(uploaded)} is ${age(uploaded)} old.</p>`}
      ${newest && !uploaded && html`<p class="hint">None leaves its host: copy them, or give the servers --snapshot-bucket.</p>`}
    </section>
  `;
}
