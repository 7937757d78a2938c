import assert from 'node:assert/strict';
import { test } from 'node:test';

import { panicMessage } from './logs.js';

const request = { spanId: 'a', pod: 'web-0', startedAt: '1970-01-01T00:00:01Z', sequence: 2e6 };
const check = (origin, ...texts) => panicMessage(request, texts.map((text) => ({ ...origin, text })));

test('the panic of a request is found in its log lines', () => {
  const rust = ['', "thread '<unnamed>' (1) panicked at src/lib.rs:7:5:", 'no such user', 'note: run with `RUST_BACKTRACE=1`'];
  assert.equal(check({ spanId: 'a' }, ...rust), 'no such user (src/lib.rs:7:5)');
  assert.equal(check({ pod: 'web-0', sequence: 1.5e6 }, ...rust), 'no such user (src/lib.rs:7:5)');
  assert.equal(check({ spanId: 'a' }, 'panic: nil map', 'goroutine 1'), 'panic: nil map');
  assert.equal(check({ spanId: 'b' }, ...rust), undefined);
  assert.equal(check({ pod: 'web-0', sequence: 3e6 }, ...rust), undefined);
  assert.equal(check({ spanId: 'a' }, 'served'), undefined);
});
