// The versions of an application, newest first, as the API serves them for `naru history`.

import { now } from '../../api/client.js';
import { NARU, apiPath } from '../../api/paths.js';
import { Images, Status } from '../../components/badges.js';
import { Empty, Missing } from '../../components/messages.js';
import { grantOf } from '../../model/applications.js';
import * as format from '../../model/format.js';
import { useGet } from '../../state/poll.js';
import { workloadHref } from '../../state/route.js';
import { html } from '../../ui.js';

/** @typedef {{ namespace: string, id: string, application: { name: string, isCanary: boolean, version: number | null, createdAt: number } }} ApplicationRow */
/**
 * @typedef {object} VersionSummary
 * @property {number} version
 * @property {string} state
 * @property {string} image
 * @property {string[]} changes
 * @property {string | null} time
 * @property {string | null} author
 * @property {string | null} commit
 * @property {string | null} problem
 */

const TONES = new Map([['serving', 'good'], ['canary', 'accent'], ['starting', 'busy'], ['reverted', 'warn'], ['failing', 'bad'], ['failed', 'bad']]);

/**
 * @param {ApplicationRow} workload
 * @returns {{ data?: { items: VersionSummary[] }, error?: Error }}
 */
export const useHistory = ({ namespace, application }) => useGet(apiPath(NARU, namespace, 'history', application.name), 2000);

/** @param {{ workload: ApplicationRow }} props */
export function History({ workload }) {
  const { data, error } = useHistory(workload);
  if (!data) return html`<${Missing} subject="the history" error=${error} />`;
  if (data.items.length === 0) return html`<${Empty} icon="lines" title="No history yet">Its first version appears here.<//>`;
  /** @param {VersionSummary} summary */
  const item = ({ version, state, image, changes, time, author, commit, problem }) => {
    const tone = TONES.get(state) ?? 'quiet';
    const origin = [author && `by ${grantOf(author)?.who ?? author}`, commit && `commit ${format.shortCommit(commit)}`].filter(Boolean).join(' · ');
    return html`
      <li key=${version} class=${tone}>
        <div class="line">
          <h2>Version ${version}</h2>
          <${Status} tone=${tone} label=${format.capitalized(state)} />
          ${origin && html`<span class="hint">${origin}</span>`}
          <a class="hint" href=${workloadHref(workload, 'logs', { version })} aria-label="Log of version ${version}">Log</a>
          ${time && html`<time class="hint">${format.dateAndClock(Date.parse(time))} · ${format.ago(Date.parse(time), now())}</time>`}
        </div>
        ${problem && html`<p>${problem}</p>`}
        <code><${Images} images=${[image]} /></code>
        ${changes.length > 0 && html`<p class="hint">Changes: ${changes.join(', ')}</p>`}
      </li>
    `;
  };
  return html`<ol class="rollouts">${data.items.toReversed().map(item)}</ol>`;
}
