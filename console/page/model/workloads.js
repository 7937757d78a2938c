// Joins controllers, pods, Services and routes to workloads. The time is linear in the number of objects.

import { serviceAddresses } from './addresses.js';
import { append, keyOf } from './collections.js';
import { workloadHealth } from './health.js';
import { workloadId } from './objects.js';

/** Per Service. One Ingress can have thousands of paths. */
const MAX_ADDRESSES = 20;
const KINDS = ['Application', 'CronJob', 'Deployment', 'StatefulSet', 'DaemonSet', 'ReplicaSet', 'Job', 'Pod'];

export function newWorkload(namespace, kind, name) {
  const id = workloadId(kind, name);
  const lists = { pods: [], containers: [], services: [], addresses: [], notes: [] };
  return { key: keyOf(namespace, id), id, namespace, kind, name, ...lists };
}

/** A workload of which only telemetry may be left. `id` is such as `deployment.web`. */
export function absentWorkload(namespace, id) {
  const [prefix, ...name] = id.split('.');
  const kind = KINDS.find((kind) => kind.toLowerCase() === prefix) ?? prefix;
  const telemetryId = kind === 'Application' ? workloadId('Deployment', name.join('.')) : id;
  return { ...newWorkload(namespace, kind, name.join('.')), telemetryId, state: 'gone', ready: 0, desired: 0 };
}

/** Narrows a list down to a workload's objects. It may match others, too. */
export function labelSelector({ controller }) {
  return Object.entries(controller?.selector ?? {}).map((pair) => pair.join('=')).join(',');
}

/** Returns `{ workloads, warnings }`: workloads by `NAMESPACE/ID`, and the newest warning about each uid. */
export function buildWorkloads(objects) {
  const workloads = new Map();
  const find = (namespace, kind, name) => {
    const key = keyOf(namespace, workloadId(kind, name));
    if (!workloads.has(key)) workloads.set(key, newWorkload(namespace, kind, name));
    return workloads.get(key);
  };
  for (const controller of objects.controllers) {
    find(controller.namespace, controller.kind, controller.name).controller = controller;
  }
  for (const pod of objects.pods) find(pod.namespace, pod.owner.kind, pod.owner.name).pods.push(pod);

  const warnings = new Map();
  for (const warning of objects.warnings) {
    if (!(warnings.get(warning.about)?.at > warning.at)) warnings.set(warning.about, warning);
  }
  for (const workload of workloads.values()) {
    const { containers, labels } = workload.controller ?? workload.pods[0];
    Object.assign(workload, { containers, labels }, workloadHealth(workload, warnings));
  }
  addServices(workloads, objects);
  return { workloads, warnings };
}

function addServices(workloads, objects) {
  const byLabel = new Map();
  for (const workload of workloads.values()) {
    for (const [name, value] of Object.entries(workload.labels)) {
      append(byLabel, `${workload.namespace} ${name}=${value}`, workload);
    }
  }
  const addresses = serviceAddresses(objects);
  for (const { namespace, name, selector } of objects.services) {
    const candidates = selector.map(([label, value]) => byLabel.get(`${namespace} ${label}=${value}`) ?? []);
    const [fewest = []] = candidates.sort((one, other) => one.length - other.length);
    for (const workload of fewest) {
      if (!selector.every(([label, value]) => workload.labels[label] === value)) continue;
      workload.services.push(keyOf(namespace, name));
      workload.addresses.push(...(addresses.get(keyOf(namespace, name)) ?? []).slice(0, MAX_ADDRESSES));
    }
  }
  for (const workload of workloads.values()) {
    if (workload.addresses.length < 2) continue;
    const distinct = new Map(workload.addresses.map((address) => [address.text, address]));
    workload.addresses = [...distinct.values()].sort((one, other) => one.rank - other.rank);
  }
}
