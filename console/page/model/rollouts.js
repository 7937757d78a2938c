// The revisions of a workload, from ReplicaSets or ControllerRevisions, and what each has changed.

import { shortImage } from './format.js';

const REVISION = 'deployment.kubernetes.io/revision';
const CHANGE_CAUSE = 'kubernetes.io/change-cause';
const RESTARTED_AT = 'kubectl.kubernetes.io/restartedAt';

/** For a ReplicaSet or a ControllerRevision. */
export const toRevision = ({ metadata, revision, spec, data }) => ({
  name: metadata.name,
  owner: metadata.ownerReferences?.find((reference) => reference.controller)?.uid,
  number: revision ?? Number(metadata.annotations?.[REVISION] ?? 0),
  createdAt: Date.parse(metadata.creationTimestamp),
  cause: metadata.annotations?.[CHANGE_CAUSE],
  hash: metadata.labels?.['pod-template-hash'] ?? metadata.labels?.['controller-revision-hash'] ?? metadata.name,
  template: (spec ?? data?.spec)?.template ?? {},
});

/** The revisions of `workload`, newest first, each with its `pods` and its `changes` against the one before. */
export function rollouts(workload, revisions) {
  const own = revisions.filter(({ owner }) => owner === workload.controller.uid);
  own.sort((one, other) => other.number - one.number);
  const hashOf = ({ labels }) => labels['pod-template-hash'] ?? labels['controller-revision-hash'];
  return own.map((revision, index) => ({
    ...revision,
    images: (revision.template.spec?.containers ?? []).map((container) => container.image),
    pods: workload.pods.filter((pod) => !pod.isFinished && [revision.hash, revision.name].includes(hashOf(pod))),
    changes: own[index + 1] ? changes(own[index + 1].template, revision.template) : [],
  }));
}

/** Names what differs between two pod templates. Values other than images are left out, as they may be secret. */
function changes(before, after) {
  const found = [];
  const containersBefore = new Map(before.spec?.containers?.map((container) => [container.name, container]));
  for (const container of after.spec?.containers ?? []) {
    const old = containersBefore.get(container.name);
    containersBefore.delete(container.name);
    const describe = (field) => {
      if (field === 'image') return `image ${shortImage(old.image)} → ${shortImage(container.image)}`;
      const names = field === 'env' ? differingKeys(variables(old), variables(container)) : [];
      return `${field} of ${container.name}${names.length > 0 ? ` (${names.join(', ')})` : ''}`;
    };
    found.push(...(old ? differingKeys(old, container).map(describe) : [`new container ${container.name}`]));
  }
  found.push(...[...containersBefore.keys()].map((name) => `container ${name} removed`));
  found.push(...differingKeys(before.spec, after.spec).filter((field) => field !== 'containers'));
  const labels = differingKeys(before.metadata?.labels, after.metadata?.labels);
  found.push(...labels.filter((name) => name !== 'pod-template-hash').map((name) => `label ${name}`));
  const annotations = differingKeys(before.metadata?.annotations, after.metadata?.annotations);
  return [...found, ...annotations.map((name) => (name === RESTARTED_AT ? 'restart' : `annotation ${name}`))];
}

const variables = ({ env = [] }) => Object.fromEntries(env.map((variable) => [variable.name, variable]));

function differingKeys(one = {}, other = {}) {
  return Object.keys({ ...one, ...other }).filter((key) => JSON.stringify(one[key]) !== JSON.stringify(other[key]));
}
