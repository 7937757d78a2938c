// Replaces the bundle's positions in a stack trace with the files and lines of the sources.
//
// finish.mjs writes the table. Its first row lists the files as JSON. Row N is for the bundle's line N, and has
// `COLUMN,FILE,LINE` for each part of that line, with a space between them.

import { readFile } from "./files.js";
import { decodeUtf8 } from "./web/encoding.js";

const TABLE = "/app/bundle.lines";

/** It is read when an instance first logs a stack, so that other requests do not pay for it. */
let table;

function readTable() {
  try {
    const rows = decodeUtf8(readFile(TABLE)).split("\n");
    return { files: JSON.parse(rows[0]), rows };
  } catch {
    return { files: [], rows: [] }; // The bundle's positions are better than no log.
  }
}

export function withSourceLines(stack) {
  return String(stack).replace(/<input>:(\d+):(\d+)/g, (position, line, column) => {
    table ??= readTable();
    if (!table.rows[line]) return position;
    const spans = table.rows[line].split(" ").map((span) => span.split(",").map(Number));
    const [, file, sourceLine] = spans.findLast(([start]) => start <= column) ?? spans[0];
    return `${table.files[file]}:${sourceLine}`;
  });
}
