// Rates and latencies from the intervals of the telemetry API. The constants are those of `model/src/telemetry.rs`.

import { sum } from './collections.js';

export const INTERVAL_SECONDS = 5;
export const LIST_SECONDS = 2 * 60;
export const KEPT_SECONDS = 15 * 60;
export const DURATION_BOUNDS = [
  0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10,
];
/** The time over which the current rate is a mean. */
export const RATE_SECONDS = 15;

/** The start of the interval that is incomplete at `millis`. */
export const intervalStart = (millis) => Math.floor(millis / 1000 / INTERVAL_SECONDS) * INTERVAL_SECONDS;

const emptyInterval = (start) => ({ start, requests: 0, errors: 0, coldStarts: 0, durations: [] });

function addTo(total, { requests = 0, errors = 0, coldStarts = 0, durations = [] }) {
  total.requests += requests;
  total.errors += errors;
  total.coldStarts += coldStarts;
  durations.forEach((count, bucket) => (total.durations[bucket] = (total.durations[bucket] ?? 0) + count));
  return total;
}

/** The upper bound of the bucket with that percentile, as in `naru status`. It is infinite for the last, and null without requests. */
export function quantile(durations, share) {
  let rank = sum(durations) * share;
  if (rank === 0) return null;
  return DURATION_BOUNDS.find((_, bucket) => (rank -= durations[bucket] ?? 0) <= 0) ?? Infinity;
}

/** The height at which charts draw an infinite percentile. */
const OFF_THE_SCALE = DURATION_BOUNDS.at(-1) * 1.1;

/** The figures of `intervals`, which may be of several workloads. `end` is the start of the incomplete interval. */
export function summarize(intervals, end) {
  const { requests, errors, coldStarts, durations } = intervals.reduce(addTo, emptyInterval(end));
  const recent = intervals.filter(({ start }) => start >= end - RATE_SECONDS && start < end);
  return {
    requests,
    errors,
    coldStarts,
    rate: sum(recent.map((interval) => interval.requests)) / RATE_SECONDS,
    errorShare: requests > 0 ? errors / requests : null,
    p50: quantile(durations, 0.5),
    p95: quantile(durations, 0.95),
    p99: quantile(durations, 0.99),
  };
}

/** Columns for charts, with one value for each complete interval of the `seconds` before `end`. */
export function timeSeries(intervals, end, seconds) {
  const first = end - seconds;
  const slots = Array.from({ length: seconds / INTERVAL_SECONDS }, (_, index) =>
    emptyInterval(first + index * INTERVAL_SECONDS),
  );
  for (const interval of intervals) {
    const slot = slots[(interval.start - first) / INTERVAL_SECONDS];
    if (slot) addTo(slot, interval);
  }
  const latency = (share) => slots.map((slot) => quantile(slot.durations, share)).map((value) => value && Math.min(value, OFF_THE_SCALE));
  return {
    times: slots.map((slot) => slot.start + INTERVAL_SECONDS),
    rate: slots.map((slot) => slot.requests / INTERVAL_SECONDS),
    errorShare: slots.map((slot) => (slot.requests > 0 ? slot.errors / slot.requests : 0)),
    coldStarts: slots.map((slot) => slot.coldStarts),
    p50: latency(0.5),
    p95: latency(0.95),
    p99: latency(0.99),
  };
}
