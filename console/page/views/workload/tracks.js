// The figures of an application's stable version beside those of its canary, as in `naru status`.

import { WorkloadStatus } from '../../components/badges.js';
import { tracksOf, versionFigures } from '../../model/applications.js';
import * as format from '../../model/format.js';
import { LIST_SECONDS } from '../../model/traffic.js';
import { workloadHref } from '../../state/route.js';
import { html } from '../../ui.js';

/** @typedef {{ requests: number, errors: number, p95Seconds: number | null, isP95Longer: boolean }} Figures */
/** @typedef {{ key: string, namespace: string, id: string, application: Figures & { version: number | null, track: string, trafficPercent: number } }} Track */

/** @param {{ workload: Track, workloads: Track[] }} props */
export function Tracks({ workload, workloads }) {
  /** @param {Track} track */
  const row = (track) => {
    const { version, track: name, trafficPercent } = track.application;
    const { requests, errors, p95 } = versionFigures(track.application);
    const title = `${version ?? '–'} · ${name}`;
    return html`
      <tr key=${track.key}>
        <td>${track.key === workload.key ? title : html`<a href=${workloadHref(track)}>${title}</a>`}</td>
        <td><${WorkloadStatus} workload=${track} /></td>
        <td class="number share">${trafficPercent}%</td>
        <td class="number">${format.count(requests)}</td>
        <td class="number ${errors > 0 ? 'text bad' : 'faint'}">${format.count(errors)}</td>
        <td class="number">${format.latency(p95)}</td>
      </tr>
    `;
  };
  return html`
    <section class="card panel tracks">
      <header><h2>Versions that serve</h2><span class="hint">their own requests, last ${LIST_SECONDS / 60} min</span></header>
      <table>
        <thead>
          <tr>
            <th>Version</th><th>State</th><th class="number share">Traffic</th>
            ${['Requests', 'Errors', 'p95'].map((label) => html`<th class="number">${label}</th>`)}
          </tr>
        </thead>
        <tbody>${tracksOf(workload, workloads).map(row)}</tbody>
      </table>
    </section>
  `;
}
