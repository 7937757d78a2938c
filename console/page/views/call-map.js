// Who calls whom, from left to right. dagre chooses the positions.

import { Search, Segments } from '../components/controls.js';
import { Icon } from '../components/icon.js';
import { Empty, Missing, TelemetryNotice } from '../components/messages.js';
import { buildCallGraph, nodeTitle } from '../model/call-graph.js';
import * as format from '../model/format.js';
import { STATES } from '../model/health.js';
import { compareText, matcher } from '../model/text.js';
import { KEPT_SECONDS } from '../model/traffic.js';
import { workloadHref } from '../state/route.js';
import { useSize } from '../state/size.js';
import { html, useEffect, useMemo, useRef, useState } from '../ui.js';
import { Graph, layout } from '../vendor/dagre/dagre.js';

/** More edges are unreadable. A larger map shows the neighbours of one workload. */
const MAX_EDGES = 20;
const MAX_CHOICES = 40;
/** Below this scale, names cannot be read, so the map scrolls instead. */
const MIN_ZOOM = 0.75;
const SIZES = [{ value: true, label: 'Fit' }, { value: false, label: 'Full size' }];
const NODE_SIZE = { width: 196, height: 52 };
const LABEL_SIZE = { width: 64, height: 18, labelpos: 'c' };
const PEER_ICONS = new Map([['route', 'route'], ['host', 'host'], ['service', 'map'], ['queue', 'lines'], ['other', 'lines']]);

export function CallMap({ cluster: { workloads, queues, telemetry, telemetryError, error } }) {
  const [query, setQuery] = useState('');
  const [isFitted, setFitted] = useState(true);
  const [chosenKey, setChosenKey] = useState(undefined);
  const { graph, choices, chosen } = useMemo(() => readableGraph(workloads, queues, query, chosenKey), [workloads, queues, query, chosenKey]);
  // The first choice stays, or the map would jump whenever another workload becomes the busiest.
  useEffect(() => setChosenKey(chosen?.key), [chosen?.key]);
  if (!telemetry) return html`<${Missing} subject="traffic" error=${telemetryError} />`;
  const isEmpty = graph.nodes.length + graph.alone.length === 0;
  return html`
    <h1 class="visually-hidden">Map</h1>
    ${!error && html`<${TelemetryNotice} data=${telemetry} error=${telemetryError} />`}
    <div class="toolbar">
      <${Search} label="Filter by name or namespace" value=${query} onChange=${setQuery} />
      <${Segments} label="Size" options=${SIZES} value=${isFitted} onChange=${setFitted} />
      <span class="hint">
        ${graph.omitted > 0 && `The busiest only; ${format.count(graph.omitted)} more are left out. `}
        Lines count the calls of the last ${KEPT_SECONDS / 60} min.
      </span>
    </div>
    ${chosen && html`<${Choices} choices=${choices} chosen=${chosen} onChange=${setChosenKey} />`}
    <div class="card call-map" tabindex="0" role="region" aria-label="Who calls whom" data-results>
      ${isEmpty && query && html`<${Empty} icon="search" title="Nothing matches">Change the filter to see more.<//>`}
      ${isEmpty && !query && html`
        <${Empty} icon="map" title="No traffic yet">The map is drawn from real calls. Send a request to a workload.<//>
      `}
      ${graph.nodes.length > 0 && html`<${Drawing} graph=${graph} isFitted=${isFitted} />`}
      ${graph.alone.length > 0 && html`
        <section class="alone">
          <h2>Called directly, and calling nothing</h2>
          ${graph.alone.map((node) => html`<${MapNode} key=${node.key} node=${node} />`)}
        </section>
      `}
    </div>
  `;
}

/** Returns the whole `graph` if it is small, and otherwise that of the `chosen` one among `choices`. */
function readableGraph(workloads, queues, query, chosenKey) {
  const isMatch = matcher(query);
  const build = (isWanted, limit) => buildCallGraph(workloads, isWanted, limit, queues);
  const isWanted = (node) => isMatch(`${nodeTitle(node)} ${node.detail}`);
  const graph = build(isWanted, MAX_EDGES);
  if (graph.omitted === 0) return { graph };
  const { nodes, alone } = build(isWanted, Infinity);
  const drawn = [...nodes, ...alone].filter(({ workload }) => workload);
  // The filter may name only a store or a host, and the choices are then its callers.
  const choices = (drawn.some(isWanted) ? drawn.filter(isWanted) : drawn).map(({ workload }) => workload);
  const count = (field, one, other) => (other.traffic?.[field] ?? 0) - (one.traffic?.[field] ?? 0);
  choices.sort((one, other) => count('errors', one, other) || count('requests', one, other) || compareText(one.key, other.key));
  const chosen = choices.find(({ key }) => key === chosenKey) ?? choices[0];
  return { graph: build(({ key }) => key === chosen.key, MAX_EDGES), choices, chosen };
}

function Choices({ choices, chosen, onChange }) {
  const shown = [...new Set([chosen, ...choices.slice(0, MAX_CHOICES)])].sort((one, other) => compareText(one.key, other.key));
  return html`
    <label class="toolbar map-choice">
      <span>Neighbours of</span>
      <select value=${chosen.key} onChange=${(event) => onChange(event.currentTarget.value)}>
        ${shown.map(({ key, namespace, name }) => html`<option key=${key} value=${key}>${namespace} / ${name}</option>`)}
      </select>
      <small>
        ${format.plural(choices.length, 'workload')} with traffic are too many for one map.
        ${choices.length > MAX_CHOICES && ' The list has those with the most errors and requests; the filter finds the others.'}
      </small>
    </label>
  `;
}

/** Returns the size, and the positions of nodes and edges in the order of the arguments. */
function arrange(nodes, edges) {
  const graph = new Graph().setGraph({ rankdir: 'LR', nodesep: 24, ranksep: 56, marginx: 28, marginy: 28 });
  // Guests choose the names of peers, so dagre gets numbers.
  const ids = new Map(nodes.map(({ key }, index) => [key, `n${index}`]));
  const ends = edges.map(({ from, to }) => [ids.get(from.key), ids.get(to.key)]);
  for (const id of ids.values()) graph.setNode(id, { ...NODE_SIZE });
  for (const [from, to] of ends) graph.setEdge(from, to, { ...LABEL_SIZE });
  layout(graph);
  return {
    width: graph.graph().width,
    height: graph.graph().height,
    nodes: [...ids.values()].map((id) => graph.node(id)),
    edges: ends.map(([from, to]) => curve(graph.node(from), graph.edge(from, to), graph.node(to))),
  };
}

/** A smooth path between the sides of two nodes through dagre's waypoints, and the position of its label. */
function curve(from, { points, x, y }, to) {
  const [halfWidth, halfHeight] = [NODE_SIZE.width / 2, NODE_SIZE.height / 2];
  if (from === to) {
    const bottom = from.y + halfHeight;
    return { path: `M${from.x + 44} ${bottom}c0 34 -88 34 -88 2`, x: from.x, y: bottom + 25 };
  }
  // Calls from right to left are lower, so that they do not cover those in the other direction.
  const [side, offset] = to.x > from.x ? [halfWidth, 0] : [-halfWidth, 14];
  const passed = points.slice(1, -1).flatMap((point, index) =>
    index % 2 === 0 ? [point] : [{ x: point.x - side, y: point.y }, { x: point.x + side, y: point.y }],
  );
  const all = [{ x: from.x + side, y: from.y + offset }, ...passed, { x: to.x - side - Math.sign(side) * 7, y: to.y + offset }];
  const segment = (end, index) => {
    const middle = (all[index].x + end.x) / 2;
    return `C${middle} ${all[index].y} ${middle} ${end.y} ${end.x} ${end.y}`;
  };
  return { path: `M${all[0].x} ${all[0].y}${all.slice(1).map(segment).join('')}`, x, y };
}

function Drawing({ graph: { nodes, edges }, isFitted }) {
  const [focus, setFocus] = useState(undefined);
  const positions = useMemo(() => arrange(nodes, edges), [JSON.stringify(edges.map(({ key }) => key))]);
  const frame = useRef(null);
  const { width, height } = useSize(frame);
  const fitting = Math.min(1, (width - 1) / positions.width, (height - 1) / positions.height);
  const zoom = isFitted && width > 0 ? Math.max(MIN_ZOOM, fitting) : 1;
  const near = edges.filter(({ from, to }) => from.key === focus || to.key === focus);
  const isDimmed = (node) => near.length > 0 && !near.some(({ from, to }) => from.key === node.key || to.key === node.key);
  const edgeClass = (edge) => `${edge.errors > 0 ? 'bad' : 'accent'} ${near.length > 0 && !near.includes(edge) ? 'dimmed' : ''}`;
  const at = ({ x, y }) => ({ left: `${x}px`, top: `${y}px` });
  const arrow = (tone) => html`
    <marker id="arrow-${tone}" class=${tone} markerUnits="userSpaceOnUse" markerWidth="8" markerHeight="10"
      refX="1" refY="5" orient="auto">
      <path d="M0 0l8 5-8 5z" />
    </marker>
  `;
  return html`
    <div ref=${frame} class="frame ${isFitted ? 'fitted' : ''}">
      <div class="drawing" style=${{ width: `${positions.width}px`, height: `${positions.height}px`, zoom: `${zoom}` }}>
        <svg aria-hidden="true">
          ${['accent', 'bad'].map(arrow)}
          ${edges.map((edge, index) => html`
            <path key=${edge.key} class="edge ${edgeClass(edge)}" d=${positions.edges[index].path}
              stroke-width=${1 + Math.min(2.5, Math.log10(1 + edge.requests) / 2)}
              marker-end="url(#arrow-${edge.errors > 0 ? 'bad' : 'accent'})" />
          `)}
        </svg>
        ${edges.map((edge, index) => edge.requests > 0 && html`
          <span key=${edge.key} class="edge-label ${edgeClass(edge)}" style=${at(positions.edges[index])} role="img"
            aria-label=${describe(edge)} title=${describe(edge)}>
            ${format.count(edge.requests)}${edge.errors > 0 && html`<b>${format.percent(edge.errors / edge.requests)} failed</b>`}
          </span>
        `)}
        ${nodes.map((node, index) => html`
          <${MapNode} key=${node.key} node=${node} style=${at(positions.nodes[index])} isDimmed=${isDimmed(node)} onFocus=${setFocus} />
        `)}
      </div>
    </div>
  `;
}

const describe = ({ from, to, requests, errors }) =>
  `${from.name} calls ${to.name}: ${format.plural(requests, 'call')}, ${format.count(errors)} failed`;

function MapNode({ node: { key, kind, name, detail, workload }, style, isDimmed, onFocus = () => {} }) {
  const [enter, leave] = [() => onFocus(key), () => onFocus(undefined)];
  const state = workload && STATES[workload.state];
  const activity = workload && (state.group === 'awake' ? `${format.rate(workload.traffic?.rate ?? 0)}/s` : state.label);
  return html`
    <${workload ? 'a' : 'div'} class="map-node ${state?.tone ?? 'peer'} ${isDimmed ? 'dimmed' : ''}" style=${style} title=${name}
      href=${workload && workloadHref(workload)} tabindex="0"
      onMouseEnter=${enter} onMouseLeave=${leave} onFocus=${enter} onBlur=${leave}>
      <span class="emblem"><${Icon} name=${workload ? 'workload' : (PEER_ICONS.get(kind) ?? 'store')} /></span>
      <span><b>${nodeTitle({ kind, name })}</b><small>${detail}${activity && ` · ${activity}`}</small></span>
    <//>
  `;
}
