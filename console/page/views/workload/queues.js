// An application's queues and schedules.

import { now } from '../../api/client.js';
import { Status } from '../../components/badges.js';
import * as format from '../../model/format.js';
import { applicationQueues, runStatus } from '../../model/queues.js';
import { html } from '../../ui.js';

const failedCell = (count) => html`<td class="number ${count > 0 ? 'text bad' : 'faint'}">${format.count(count)}</td>`;

function queueRow({ uid, name, backlog, failed, problem }) {
  const status = problem ? { tone: 'warn', label: 'Not delivering' } : { tone: 'good', label: 'Delivering' };
  return html`
    <tr key=${uid}>
      <td class="wide" title=${name}>${name}</td>
      <td title=${problem}><${Status} ...${status} /></td>
      <td class="number">${format.count(backlog)}</td>
      ${failedCell(failed)}
    </tr>
  `;
}

function nextRun(millis) {
  if (millis === undefined) return '–';
  return millis > now() ? `in ${format.age(now(), millis)}` : 'due';
}

function scheduleRow(schedule) {
  const { key, name, cron, timeZone = 'UTC', lastRun, lastResult, failed, problem } = schedule;
  return html`
    <tr key=${key}>
      <td class="wide" title="${cron} (${timeZone})">${name} <span class="hint">${cron}</span></td>
      <td title=${problem ?? lastResult}><${Status} ...${problem ? { tone: 'warn', label: 'Not delivering' } : runStatus(schedule)} /></td>
      <td class="number">${lastRun === undefined ? '–' : format.ago(lastRun, now())}</td>
      <td class="number">${nextRun(schedule.nextRun)}</td>
      ${failedCell(failed)}
    </tr>
  `;
}

function Panel({ title, state, numbers, rows }) {
  return rows.length > 0 && html`
    <section class="card panel">
      <header><h2>${title}</h2></header>
      <table>
        <thead><tr><th>Name</th><th>${state}</th>${numbers.map((label) => html`<th class="number">${label}</th>`)}</tr></thead>
        <tbody>${rows}</tbody>
      </table>
    </section>
  `;
}

export function Queues({ workload, cluster }) {
  const { queues, schedules } = applicationQueues(workload, cluster.queues);
  return queues.length + schedules.length > 0 && html`
    <div class="pair">
      <${Panel} title="Queues" state="State" numbers=${['Backlog', 'Failed']} rows=${queues.map(queueRow)} />
      <${Panel} title="Schedules" state="Result" numbers=${['Last run', 'Next run', 'Failed']} rows=${schedules.map(scheduleRow)} />
    </div>
  `;
}
