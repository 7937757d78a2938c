// Small labels that several views share.

import { isOnClusterHost } from '../api/session.js';
import { shortImage } from '../model/format.js';
import { STATES } from '../model/health.js';
import { useRuntimes } from '../state/runtimes.js';
import { html } from '../ui.js';

export const Status = ({ tone, label }) => html`<span class="status ${tone}">${label}</span>`;

export const WorkloadStatus = ({ workload }) => html`<${Status} ...${STATES[workload.state]} />`;

const ENGINE_RUNTIMES = new Map([['wasmtime', 'wasm'], ['workerd', 'workerd'], ['linux', 'linux']]);

const runtimeTag = (runtime) => html`<span class="tag ${runtime}">${runtime === 'linux' ? 'Linux' : runtime}</span>`;

const ImageRuntimes = ({ workload }) => useRuntimes(workload).map(runtimeTag);

export function Runtimes({ workload }) {
  const runtime = ENGINE_RUNTIMES.get(workload.application?.engine);
  return runtime ? runtimeTag(runtime) : html`<${ImageRuntimes} workload=${workload} />`;
}

export const Images = ({ images }) => html`<span title=${images.join(', ')}>${images.map((image) => shortImage(image)).join(', ')}</span>`;

export function Address({ address: { text, href, isLocalOnly, via }, tabindex }) {
  const title = `${text} (${via}${isLocalOnly ? ", only on the cluster's hosts" : ''})`;
  return href && (!isLocalOnly || isOnClusterHost())
    ? html`<a class="address" href=${href} target="_blank" rel="noreferrer" title=${title} tabindex=${tabindex}>${text}</a>`
    : html`<span class="address" title=${title}>${text}</span>`;
}

export function HttpStatus({ request: { status, failure } }) {
  const tone = failure || status >= 500 ? 'bad' : status >= 400 ? 'warn' : 'good';
  return html`<span class="tag code ${tone}">${status || (failure ? 'failed' : 'ok')}</span>`;
}
