// The log of a workload that is no application: the lines that nodes keep for all its pods, or the log of one container.

import { getText } from '../../api/client.js';
import { CORE, apiPath, telemetryPath, withQuery } from '../../api/paths.js';
import { Search } from '../../components/controls.js';
import { Empty, Missing, TelemetryNotice } from '../../components/messages.js';
import { sum } from '../../model/collections.js';
import * as format from '../../model/format.js';
import { LogEntries } from '../../model/log-entries.js';
import { parsePodLog } from '../../model/logs.js';
import { matcher } from '../../model/text.js';
import { usePoll, useTail } from '../../state/poll.js';
import { html, useMemo, useState } from '../../ui.js';
import { LogView } from './log-view.js';

const MAX_LINES = 1000;
const MAX_LOG_BYTES = 4 << 20;
const MAX_PODS = 50;
const ALL_PODS = 'all';

export function Logs({ workload, cluster }) {
  const [query, setQuery] = useState('');
  const [choice, setChoice] = useState(undefined);
  const containers = workload.pods
    .slice(0, MAX_PODS)
    .flatMap((pod) => pod.containers.map(({ name }) => `${pod.name}/${name}`));
  const kept = useTail(telemetryPath(workload, 'log'), { limit: MAX_LINES, keep: MAX_LINES });
  // A Linux container that has exited may have lines only in its own log. A user may also lack the right to kept lines.
  const hasNoKeptLines = kept.data ? kept.data.items.length === 0 : Boolean(kept.error);
  const fallback = (hasNoKeptLines && containers[0]) || ALL_PODS;
  const source = choice === ALL_PODS || containers.includes(choice) ? choice : fallback;
  const ofContainer = useContainerLog(workload.namespace, source);
  const { data, error } = source === ALL_PODS ? kept : ofContainer;

  const entries = useMemo(() => {
    const isMatch = matcher(query);
    const isWanted = ({ pod, texts, gap }) => Boolean(gap) || isMatch(`${pod} ${texts.join('\n')}`);
    return new LogEntries(isWanted, Infinity).add(data?.items.flatMap(toLines) ?? []).entries;
  }, [data?.items, query]);
  const empty = () => {
    if (!data) return html`<${Missing} subject="the log" error=${error} />`;
    if (query) return html`<${Empty} icon="search" title="No line matches">Change the filter to see more.<//>`;
    return html`<${Empty} icon="lines" title="Nothing was logged">Lines appear here as they are written.<//>`;
  };
  return html`
    ${data && !cluster.error && html`<${TelemetryNotice} data=${data} />`}
    <div class="toolbar">
      <${Search} label="Filter lines" value=${query} onChange=${setQuery} />
      <select aria-label="Source" value=${source} onChange=${(event) => setChoice(event.currentTarget.value)}>
        <option value=${ALL_PODS}>All pods, also past ones</option>
        ${containers.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}
      </select>
      <span class="hint">${data && error ? `Not up to date: ${error.message}` : format.plural(sum(entries.map(({ texts }) => texts.length)), 'line')}</span>
    </div>
    <${LogView} key=${source} workload=${workload} entries=${entries} query=${query} empty=${empty()} />
  `;
}

function useContainerLog(namespace, source) {
  const [pod, container] = source.split('/');
  const parameters = { container, timestamps: true, tailLines: MAX_LINES, limitBytes: MAX_LOG_BYTES };
  const path = source === ALL_PODS ? undefined : withQuery(apiPath(CORE, namespace, 'pods', pod, 'log'), parameters);
  return usePoll(path, 2000, async (signal) => ({ items: parsePodLog(await getText(path, signal), pod) }));
}

/** A line of a node's buffer has its time as its sequence. */
function toLines(item) {
  const line = { ...item, time: item.sequence };
  return item.followsGap ? [{ ...line, key: `before ${item.key}`, text: '', gap: 'Lines came too fast, and some are left out' }, line] : [line];
}
