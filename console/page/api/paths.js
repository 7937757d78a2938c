// API paths. The server forwards only those of its allow-list (`src/allow_list.rs`).

export const CORE = '/api/v1';
export const APPLICATIONS = '/apis/naru.dev/v1alpha1';
export const APPS = '/apis/apps/v1';
export const BATCH = '/apis/batch/v1';
export const GATEWAY = '/apis/gateway.networking.k8s.io/v1';
export const METRICS = '/apis/metrics.k8s.io/v1beta1';
export const NARU = '/naru/v1';
export const NETWORKING = '/apis/networking.k8s.io/v1';
export const TELEMETRY = '/apis/telemetry.naru.dev/v1alpha1';
export const IMAGES = '/naru/v1/images';
export const MEMBERS = '/naru/v1/members';

/** The path of `segments` in a namespace, or in all of them if `namespace` is empty. */
export function apiPath(group, namespace, ...segments) {
  const all = namespace ? ['namespaces', namespace, ...segments] : segments;
  return `${group}/${all.map(encodeURIComponent).join('/')}`;
}

/** Nodes know an application by its stable Deployment, and a CronJob by its Jobs: `telemetryId` names the one to read. */
export function telemetryPath(workload, ...subresource) {
  return apiPath(TELEMETRY, workload.namespace, 'workloads', workload.telemetryId ?? workload.id, ...subresource);
}

/** Appends the parameters that have a value. */
export function withQuery(path, parameters) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return query ? `${path}${path.includes('?') ? '&' : '?'}${query}` : path;
}
