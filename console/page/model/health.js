// The state of a pod, and of a workload that is no application, with one sentence about why it is not ready. No command judges
// those. The states of applications come from the API (`control/health`).

import { firstLine } from './text.js';

/** States in the order in which they need attention. `group` is the filter that shows them. */
export const STATES = {
  failing: { label: 'Failing', tone: 'bad', group: 'problem' },
  degraded: { label: 'Degraded', tone: 'warn', group: 'problem' },
  starting: { label: 'Starting', tone: 'busy', group: 'problem' },
  running: { label: 'Running', tone: 'good', group: 'awake' },
  ready: { label: 'Ready', tone: 'good', group: 'awake' },
  awake: { label: 'Awake', tone: 'good', group: 'awake' },
  idle: { label: 'Idle', tone: 'sleep', group: 'asleep' },
  asleep: { label: 'Asleep', tone: 'sleep', group: 'asleep' },
  scheduled: { label: 'Scheduled', tone: 'sleep', group: 'asleep' },
  stopping: { label: 'Stopping', tone: 'busy', group: 'stopped' },
  suspended: { label: 'Suspended', tone: 'quiet', group: 'stopped' },
  deleted: { label: 'Deleted', tone: 'quiet', group: 'stopped' },
  stopped: { label: 'Stopped', tone: 'quiet', group: 'stopped' },
  completed: { label: 'Completed', tone: 'quiet', group: 'stopped' },
  gone: { label: 'No pods', tone: 'quiet', group: 'stopped' },
};

const STARTING_REASONS = ['ContainerCreating', 'PodInitializing'];
const IMAGE_REASONS = ['ErrImagePull', 'ImagePullBackOff', 'ErrImageNeverPull', 'InvalidImageName'];

const withDetail = (text, detail) => (firstLine(detail) ? `${text}: ${firstLine(detail)}` : text);
const failure = (text, detail) => ({ isFailure: true, text: withDetail(text, detail) });
const wait = (text) => ({ isFailure: false, text });

/** Why an API pod is not ready, as `{ isFailure, text }`. Without `isFailure`, it may only need more time. */
export function podProblem({ status = {} }) {
  const conditions = new Map(status.conditions?.map((condition) => [condition.type, condition]));
  if (status.phase === 'Succeeded' || conditions.get('Ready')?.status === 'True') return undefined;
  if (status.reason) return failure(`The pod has stopped (${status.reason})`, status.message);
  const scheduled = conditions.get('PodScheduled');
  if (scheduled?.reason === 'SchedulingGated') return wait('A scheduling gate holds the pod back');
  if (scheduled?.status === 'False') return failure('No node can take the pod', scheduled.message);
  const containers = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
  const problems = containers.map(containerProblem).filter(Boolean);
  if (problems.length > 0) return problems.find((problem) => problem.isFailure) ?? problems[0];
  if (containers.length === 0) return wait('The pod waits for a node to start it');
  return failure('The pod is not ready', conditions.get('Ready')?.message ?? 'its node may be down');
}

function containerProblem({ name, image, ready, state = {}, lastState = {} }) {
  const { waiting, terminated } = state;
  if (ready || terminated?.exitCode === 0) return undefined;
  if (terminated) return failure(`Container ${name} ${exit(terminated)}`, exitCause(terminated));
  if (!waiting) return wait(`Container ${name} runs, but is not ready yet`);
  if (STARTING_REASONS.includes(waiting.reason)) return wait(`Container ${name} is starting`);
  if (IMAGE_REASONS.includes(waiting.reason)) return failure(`Image ${image} cannot be pulled`, pullError(waiting, image));
  if (waiting.reason === 'CrashLoopBackOff' && lastState.terminated) {
    return failure(`Container ${name} keeps restarting; it ${exit(lastState.terminated)}`, exitCause(lastState.terminated));
  }
  return failure(`Container ${name} cannot start`, waiting.message ?? waiting.reason);
}

/** The line that `naru status` shows, too (`model/application/src/failure.rs`): the last of a log, or the first of a trap. */
function exitCause({ message = '' }) {
  const lines = message.trimEnd().split('\n').filter((line) => !line.startsWith('note: run with `RUST_BACKTRACE'));
  if (!message.endsWith('\n')) return lines[0];
  const last = lines.at(-1);
  return (last?.startsWith('Node.js v') && lines.findLast((line) => /^[^: ]*([Ee]rror|Exception)([: ]|$)/.test(line))) || last;
}

/** The two innermost causes. The outer ones repeat the image's name and the back-off. */
function pullError({ message = '' }, image) {
  const causes = message.split(': ');
  const repeated = causes.slice(0, -1).findLastIndex((cause) => cause.includes(image));
  return causes.slice(repeated + 1).slice(-2).join(': ');
}

const exit = ({ reason, exitCode }) => (reason === 'OOMKilled' ? 'ran out of memory' : `exited with code ${exitCode}`);

/** A pod's problem. Where its status only says that it waits, a warning event knows why, such as a failed probe. */
export function explainPod(pod, warnings) {
  if (!pod.problem || pod.problem.isFailure) return pod.problem;
  const warning = warnings.get(pod.uid);
  return warning && warning.reason !== 'FailedScheduling'
    ? failure('The pod is not ready', warning.message)
    : pod.problem;
}

/** Returns `{ state, reason, ready, desired }`. `warnings` maps uids to their newest warning event. */
export function workloadHealth({ controller, pods }, warnings) {
  const current = pods.filter((pod) => !pod.isTerminating);
  const active = current.filter((pod) => !pod.isFinished);
  const ready = controller?.ready ?? active.filter((pod) => pod.isReady).length;
  const desired = controller?.desired ?? active.length;
  const result = (state, reason) => ({ state, reason, ready, desired });
  // A controller replaces failed pods, which then say nothing about the present.
  const relevant = active.length > 0 || (controller && controller.kind !== 'Job') ? active : current;
  const problems = relevant.map((pod) => explainPod(pod, warnings)).filter(Boolean);
  const podFailure = problems.find((problem) => problem.isFailure)?.text;

  if (controller?.isComplete) return result('completed');
  if (controller?.hasFailed) return result('failing', podFailure ?? withDetail('The job has failed', controller.failure));
  if (controller && desired === 0) return result(controller.idleTimeout ? 'asleep' : 'stopped');
  if (!controller && current.length === 0) return result('gone');
  const lacksPods = controller && active.length < desired;
  const refusal = lacksPods && (controller.failure ?? creationWarning(warnings.get(controller.uid)));
  const reason = podFailure ?? (refusal && withDetail('Pods cannot be created', refusal));
  if (reason) return result(ready > 0 ? 'degraded' : 'failing', reason);
  if (desired === 0) return result('completed');
  if (ready < desired) return result('starting', problems[0]?.text ?? 'Waiting for pods');
  return result(controller?.idleTimeout ? 'awake' : 'ready');
}

const creationWarning = (warning) => (warning?.reason === 'FailedCreate' ? warning.message : undefined);
