// The rows of applications. Their states, reasons and figures are those of `naru status`, which the API serves.

import { applicationAddress } from './addresses.js';
import { keyOf } from './collections.js';
import { workloadId } from './objects.js';
import { summarize } from './traffic.js';
import { newWorkload } from './workloads.js';

const time = (text) => (text ? Date.parse(text) : undefined);

/** The name of the track's Deployment in the telemetry API. */
export const trackId = (name, track) => workloadId('Deployment', track === 'canary' ? `${name}-canary` : name);

/** Joins one item of the API's list with the track's Deployment and its record of traffic. Both may be undefined. */
export function applicationRow(status, deployment, record, end) {
  const { namespace, name, track } = status;
  const isCanary = track === 'canary';
  const id = isCanary ? trackId(name, track) : workloadId('Application', name);
  const address = applicationAddress(status.url, status.isPublic);
  const countedSince = time(status.countedSince) ?? 0;
  const problems = [status.rolloutProblem, status.certificateProblem, ...status.otherProblems, ...status.warnings];
  return {
    ...newWorkload(namespace, 'Application', isCanary ? `${name} (canary)` : name),
    ...{ id, key: keyOf(namespace, id), telemetryId: trackId(name, track) },
    application: { ...status, isCanary, countedSince, createdAt: time(status.createdAt) ?? 0 },
    state: status.state,
    reason: status.problem ?? undefined,
    since: time(status.problemSince),
    notes: problems.filter(Boolean),
    ready: status.readyReplicas,
    desired: status.replicas,
    controller: deployment?.controller,
    pods: deployment?.pods ?? [],
    services: deployment?.services ?? [],
    containers: deployment?.containers ?? (status.image ? [{ name: 'main', image: status.image }] : []),
    addresses: address ? [address] : (deployment?.addresses ?? []),
    traffic: record && versionTraffic(status, { ...record, intervals: intervalsSince(record.intervals, countedSince) }, end),
  };
}

export const intervalsSince = (intervals, millis = 0) => intervals.filter(({ start }) => start * 1000 >= millis);

/** The `{ requests, errors, errorShare, p95 }` of a track's version. */
export const versionFigures = ({ requests, errors, p95Seconds, isP95Longer }) => ({
  requests,
  errors,
  errorShare: requests > 0 ? errors / requests : null,
  p95: isP95Longer ? Infinity : p95Seconds,
});

const versionTraffic = (status, record, end) => ({ ...record, ...summarize(record.intervals, end), ...versionFigures(status) });

/** The rows of the application's stable version and canary. */
export const tracksOf = ({ namespace, application }, rows) =>
  rows.filter((row) => row.namespace === namespace && row.application?.name === application.name);

/** The applications that were last deployed together with this one, as members of one project. */
export function otherMembers({ namespace, application }, rows) {
  const isMember = (other) => !other.isCanary && other.name !== application.name && other.project === application.project;
  return application.project ? rows.filter((row) => row.namespace === namespace && row.application && isMember(row.application)) : [];
}

/** The `{ who, namespace }` that `naru access grant` was given, if the user is one of the accounts that it creates. */
export function grantOf(user) {
  const [, who, namespace] = /^system:serviceaccount:naru-access:(.+)\.([^.]+)$/.exec(user) ?? [];
  return who ? { who: who.replace('.at.', '@'), namespace } : undefined;
}
