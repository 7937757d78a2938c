// Applications: their health, their history, and the row that stands for their Deployments.

import { applicationAddress } from './addresses.js';
import { shortCommit, shortImage } from './format.js';
import { condition, identity } from './objects.js';
import { differingKeys } from './rollouts.js';
import { firstLine } from './text.js';

/** The reasons of the condition `Ready` that need attention (`model/application/src/status.rs`). */
const FAILURE_REASONS = ['VersionFailed', 'SecretsFailed', 'Refused', 'WriteFailed'];
/** The names of a version's other fields, as in `naru history`. */
const FIELDS = new Map([
  ['args', 'arguments'],
  ['memory', 'memory limit'],
  ['cpu', 'CPU limit'],
  ['requestTimeout', 'request timeout'],
  ['program', 'kind of program'],
  ['port', 'port'],
  ['healthPath', 'health path'],
  ['firstRequest', 'first request'],
  ['migrations', 'migrations'],
  ['release', 'release command'],
  ['keyValueStores', 'key-value stores'],
  ['sendTo', 'queues to send to'],
  ['podTemplatePatch', 'pod template'],
]);

/** The values of variables are not kept, as they may be secret. */
export function toApplication(application) {
  const { spec = {}, status = {} } = application;
  const unmet = (type) => [condition(application, type)].find((found) => found && found.status !== 'True');
  const history = (status.history ?? []).map(({ number, time, author, state, failedRequests, message, version }, index, all) => ({
    number,
    createdAt: Date.parse(time),
    author: author && authorName(author),
    commit: version.commit && shortCommit(version.commit),
    image: version.image,
    state: failedRequests ? 'Failing' : state,
    message,
    changes: index > 0 ? changes(all[index - 1].version, version) : [],
  }));
  return {
    ...identity(application),
    image: spec.image ?? '',
    address: applicationAddress(status.url, (spec.expose ?? 'Public') === 'Public'),
    version: status.version,
    desiredVersion: status.desiredVersion,
    canaryVersion: status.canaryVersion,
    canaryPercent: status.canaryPercent,
    notReady: unmet('Ready'),
    certificateProblem: unmet('CertificateReady')?.message,
    history: history.reverse(),
  };
}

/** The name that `naru access grant` was given, for the service accounts that it creates. */
export function authorName(user) {
  const [, who] = /^system:serviceaccount:naru-access:(.+)\.[^.]+$/.exec(user) ?? [];
  return who?.replace('.at.', '@') ?? user;
}

function changes(before, after) {
  const describeVariable = (name) => {
    if (!Object.hasOwn(before.env ?? {}, name)) return `added ${name}`;
    return `${Object.hasOwn(after.env ?? {}, name) ? 'changed' : 'removed'} ${name}`;
  };
  const fields = differingKeys({ ...before, ...before.limits }, { ...after, ...after.limits });
  const found = [
    ...(fields.includes('image') ? [`image ${shortImage(after.image)}`] : []),
    ...differingKeys(before.env, after.env).sort().map(describeVariable),
    ...[...FIELDS].filter(([field]) => fields.includes(field)).map(([, label]) => label),
  ];
  return found.length === 0 && fields.includes('restartedAt') ? ['restarted'] : found;
}

/**
 * Returns `{ state, reason, notes }` by the rules of `naru status`. `notes` are problems that leave the state alone, such
 * as a failed version while the last good one serves. Each argument may be undefined.
 */
export function applicationHealth(application, stable, canary) {
  const { notReady, version, certificateProblem } = application ?? {};
  const failure = FAILURE_REASONS.includes(notReady?.reason) ? describeFailure(application) : undefined;
  const isBad = (track) => ['failing', 'degraded'].includes(track?.state);
  const canaryProblem = isBad(canary) ? `Canary: ${canary.reason}` : undefined;
  const result = (state, reason) => {
    const problems = [failure, canaryProblem, certificateProblem && `Certificate: ${firstLine(certificateProblem)}`];
    return { state, reason, notes: problems.filter((problem) => problem && problem !== reason) };
  };
  if (failure && version === undefined) return result('failing', failure);
  if (isBad(stable)) return result(stable.state, stable.reason);
  if (failure && notReady.reason !== 'VersionFailed') return result('degraded', failure);
  if (canaryProblem) return result('degraded', canaryProblem);
  return stable ? result(stable.state, stable.reason) : result('starting', notReady?.message ?? 'Waiting for pods');
}

function describeFailure({ notReady, version, desiredVersion, history }) {
  const record = notReady.reason === 'VersionFailed' && history.find(({ number }) => number === desiredVersion);
  if (!record) return firstLine(notReady.message);
  const rest = version === undefined ? '' : `, so version ${version} stays`;
  return `Version ${record.number} did not start${rest}: ${firstLine(record.message ?? notReady.message)}`;
}

/** The `{ tone, label }` of a version in the history. */
export function versionStatus({ version, canaryVersion, canaryPercent = 0 }, { number, state }) {
  if (number === version) return { tone: 'good', label: 'Serving' };
  if (number === canaryVersion) return { tone: 'accent', label: `Canary, ${canaryPercent}%` };
  return { tone: { Failed: 'bad', Failing: 'bad', Starting: 'busy' }[state] ?? 'quiet', label: state === 'Canary' ? 'Withdrawn' : state };
}
