// Queues and schedules, as their status reports them.

import { condition, identity } from './objects.js';
import { compareText } from './text.js';

const time = (text) => (text ? Date.parse(text) : undefined);

/** The bodies of schedules are not kept. */
export function toQueue(queue) {
  const { spec = {}, status = {} } = queue;
  const delivering = condition(queue, 'Delivering');
  return {
    ...identity(queue),
    backlog: status.backlog ?? 0,
    failed: status.failed ?? 0,
    problem: delivering?.status === 'False' ? delivering.message : undefined,
    schedules: (spec.schedules ?? []).map(({ name, cron, timeZone }) => {
      const runs = status.schedules?.find((found) => found.name === name);
      return { name, cron, timeZone, lastRun: time(runs?.lastRun), lastResult: runs?.lastResult, nextRun: time(runs?.nextRun) };
    }),
  };
}

/** Returns `{ queues, schedules }` of an application, with the names of its `naru.toml` (`model/application/src/queue`). */
export function applicationQueues({ namespace, name: title, application }, all) {
  const name = application?.name ?? title;
  const own = all
    .filter((queue) => queue.namespace === namespace && queue.name.startsWith(`${name}.`))
    .map((queue) => ({ ...queue, name: queue.name.slice(name.length + 1) }))
    .sort((one, other) => compareText(one.name, other.name));
  return {
    queues: own.filter((queue) => !queue.name.startsWith('schedule.')),
    schedules: own.flatMap(({ uid, failed, problem, schedules }) =>
      schedules.map((schedule) => ({ ...schedule, key: `${uid}/${schedule.name}`, failed, problem })),
    ),
  };
}

/** The `{ tone, label }` of a schedule's last run. */
export function runStatus({ lastResult }) {
  if (!lastResult) return { tone: 'quiet', label: 'Not yet run' };
  const tone = new Map([['Succeeded', 'good'], ['Running', 'busy'], ['Purged', 'quiet']]).get(lastResult);
  return tone ? { tone, label: lastResult } : { tone: 'bad', label: 'Failed' };
}
