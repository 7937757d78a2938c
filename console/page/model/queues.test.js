import assert from 'node:assert/strict';
import { test } from 'node:test';

import { applicationQueues, runStatus, toQueue } from './queues.js';

const queue = (namespace, name, fields) => toQueue({ metadata: { uid: name, namespace, name }, ...fields });

test('an application has the queues and schedules below its name', () => {
  const { queues, schedules } = applicationQueues({ namespace: 'team', name: 'shop' }, [
    queue('team', 'shop.mail', { status: { backlog: 3, conditions: [{ type: 'Delivering', status: 'False', message: 'no pod' }] } }),
    queue('team', 'shop2.mail'),
    queue('other', 'shop.mail'),
    queue('team', 'shop.schedule.nightly', {
      spec: { schedules: [{ name: 'nightly', cron: '@daily' }] },
      status: { failed: 1, schedules: [{ name: 'nightly', lastResult: 'status 500', nextRun: '1970-01-01T00:00:01Z' }] },
    }),
  ]);
  assert.deepEqual(queues.map(({ name, backlog, problem }) => [name, backlog, problem]), [['mail', 3, 'no pod']]);
  assert.deepEqual(schedules.map((found) => [found.name, found.nextRun, found.failed, runStatus(found).tone]), [['nightly', 1000, 1, 'bad']]);
});
