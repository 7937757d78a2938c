import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';

import { DURATION_BOUNDS, quantile, summarize, timeSeries } from './traffic.js';

test('the buckets are those of the API', () => {
  const source = readFileSync(new URL('../../../model/src/telemetry.rs', import.meta.url), 'utf8');
  assert.deepEqual(JSON.parse(/DURATION_BOUNDS: .* =\s*(\[[^\]]*\])/.exec(source)[1]), DURATION_BOUNDS);
});

test('a quantile is the upper bound of its bucket', () => {
  assert.equal(quantile([], 0.5), null);
  assert.equal(quantile([0, 0, 0, 10], 0.5), 0.001);
  assert.equal(quantile([...DURATION_BOUNDS.map(() => 0), 1], 0.5), Infinity);
});

test('the incomplete interval counts in totals, but not in rates', () => {
  const intervals = [{ start: 980, requests: 5 }, { start: 995, requests: 30, errors: 10 }, { start: 1000, requests: 5 }];
  const { rate, requests, errorShare } = summarize(intervals, 1000);
  assert.deepEqual({ rate, requests, errorShare }, { rate: 2, requests: 40, errorShare: 0.25 });
  assert.deepEqual(timeSeries(intervals, 1000, 20).rate, [1, 0, 0, 6]);
});
