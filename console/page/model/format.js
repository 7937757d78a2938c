// Numbers and times for people. A missing value is a dash.

import { DURATION_BOUNDS } from './traffic.js';

const NONE = '–';
/** The hexadecimal digits that are shown of a digest or a commit. */
const SHORT_DIGITS = 12;
const whole = new Intl.NumberFormat('en');
const compact = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 });
const clockTime = new Intl.DateTimeFormat('en', { timeStyle: 'medium', hourCycle: 'h23' });
const dayOfYear = new Intl.DateTimeFormat('en', { dateStyle: 'medium' });

const optional = (format) => (value) => (value == null ? NONE : format(value));
const round = (value) => (value >= 100 ? Math.round(value) : Number(value.toPrecision(value >= 1 ? 3 : 2)));

export const count = optional((value) => (value < 100_000 ? whole.format(value) : compact.format(value)));

export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? '' : 's'}`;

export const rate = optional((value) => (value >= 1000 ? compact.format(value) : `${round(value)}`));

export const percent = optional((share) =>
  share > 0 && share < 0.001 ? '<0.1%' : `${Number((share * 100).toFixed(share < 0.1 ? 1 : 0))}%`,
);

export const seconds = optional((value) => {
  if (value === 0) return '0';
  if (value < 0.001) return `${round(value * 1e6)} µs`;
  return value < 1 ? `${round(value * 1e3)} ms` : `${round(value)} s`;
});

/** A percentile of durations. Histograms do not tell apart those above their last bound. */
export const latency = (value) => (value > DURATION_BOUNDS.at(-1) ? `> ${seconds(DURATION_BOUNDS.at(-1))}` : seconds(value));

export const micros = optional((value) => seconds(value / 1e6));

export const bytes = optional((value) => {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, value)) / 10));
  return `${round(value / 1024 ** power)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
});

export const cores = optional((value) => (value > 0 && value < 1 ? `${round(value * 1000)}m` : `${round(value)}`));

export const clock = (millis) => clockTime.format(millis);

export const dateAndClock = (millis) => `${dayOfYear.format(millis)}, ${clock(millis)}`;

export const capitalized = (word) => word.charAt(0).toUpperCase() + word.slice(1);

export const preciseClock = (millis) => `${clock(millis)}.${String(Math.floor(millis % 1000)).padStart(3, '0')}`;

export function age(millis, now) {
  const elapsed = Math.max(0, now - millis) / 1000;
  const [size, unit] = [[86_400, 'd'], [3600, 'h'], [60, 'min']].find(([size]) => elapsed >= size) ?? [1, 's'];
  return `${Math.floor(elapsed / size)} ${unit}`;
}

export const ago = (millis, now) => `${age(millis, now)} ago`;

/** An image with a digest as its last path segment and the digest's beginning, as in `naru history`. */
export function shortImage(image = '') {
  const [name, digest] = image.split('@sha256:');
  return digest ? `${name.split('/').at(-1)}@${digest.slice(0, SHORT_DIGITS)}` : image;
}

/** Keeps a suffix such as `-dirty`. */
export const shortCommit = (commit) => commit.replace(/^[\da-f]+/i, (hash) => hash.slice(0, SHORT_DIGITS));
