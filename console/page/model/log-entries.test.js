import assert from 'node:assert/strict';
import { test } from 'node:test';

import { LogEntries } from './log-entries.js';

/** @param {string[]} texts */
const lines = (texts, pod = 'web') => texts.map((text, index) => ({ key: index, time: index, pod, text }));

/** @param {string} word */
const searchFor = (word, maxLines = 100) => new LogEntries(({ texts }) => texts.join('\n').includes(word), maxLines);

/** @param {LogEntries} found */
const textsOf = (found) => found.entries.map(({ texts }) => texts);

test('a search for a frame finds the whole stack trace, also across pages', () => {
  for (const trace of [
    ['Error: no such order', '    at find (index.js:4)', '    at fetch (index.js:9)'],
    ['Traceback (most recent call last):', '  File "app.py", line 4, in find', '    raise KeyError', 'KeyError: 7'],
    ["thread 'main' panicked at src/find.rs:4:5:", 'no such order', 'note: run with `RUST_BACKTRACE=1`', 'naru: GET /: wasm trap: x'],
    ['panic: no such order', '', 'goroutine 1 [running]:', 'main.find(0x7)', '\t/app/main.go:4 +0x1d'],
  ]) {
    const found = searchFor('find');
    for (const line of lines(['before', ...trace, 'after'])) found.add([line]);
    assert.deepEqual(textsOf(found), [trace]);
  }
});

test("another pod's lines do not interrupt a trace, and a later line does not continue it", () => {
  const [head, frame, late] = lines(['Error', '  at one', '  at two']);
  const found = searchFor('Error').add([head, ...lines(['hello'], 'other'), frame, { ...late, time: 9e6 }]);
  assert.deepEqual(textsOf(found), [['Error', '  at one']]);
});

test('the limit drops whole entries', () => {
  const found = searchFor('', 2).add(lines(['old', 'Error', '  at one', 'new']));
  assert.deepEqual([textsOf(found), found.isCut], [[['Error', '  at one'], ['new']], true]);
});
