// Serves the requests of workerd's D1 binding: src/cloudflare/internal/d1-api.ts in its repository.

import { Connector } from "../d1-connection.js";
import { toResult } from "../d1.js";
import { messageOf } from "./text.js";

/** Has `last_insert_rowid()`, for d1-fetcher.js. A response has it only if that has changed. */
const ROW_ID_HEADER = "naru-last-row-id";

/** @typedef {{ sql: string, params?: unknown[] }} Query */

/**
 * Runs the statements of a request as one transaction.
 * @param {Request} request
 * @param {string} label The database's.
 * @returns {Promise<Response>}
 */
export async function serveD1(request, label) {
  // workerd's error has only the status.
  if (request.url.endsWith("/dump")) return new Response(null, { status: 501 });
  const lastRowId = BigInt(request.headers.get(ROW_ID_HEADER) ?? 0);
  const connector = new Connector(label, lastRowId);
  /** @type {Query[]} */
  const queries = [await request.json()].flat();
  try {
    const tables = connector.run(queries.map(toPrepared));
    // Unlike objects, this form keeps the order of the columns, and those that share a name.
    const results = tables.map(request.url.endsWith("=ROWS_AND_COLUMNS") ? toRowsAndColumns : toResult);
    // Every read sees all earlier writes, so a bookmark has no effect.
    const response = Response.json(results, { headers: { "x-cf-d1-session-commit-token": `${Date.now()}` } });
    if (connector.lastRowId !== lastRowId) response.headers.set(ROW_ID_HEADER, `${connector.lastRowId}`);
    return response;
  } catch (error) {
    return Response.json({ success: false, error: messageOf(error).replace(/^D1_ERROR: /, "") });
  }
}

/**
 * @param {Query} query
 * @returns {{ statement: string, params: unknown[] }}
 */
function toPrepared({ sql, params = [] }) {
  return { statement: sql, params: params.map((value) => (Array.isArray(value) ? Uint8Array.from(value) : value)) };
}

/**
 * @param {{ columns: string[], rows: unknown[][], meta: object }} table
 * @returns {object}
 */
function toRowsAndColumns({ columns, rows, meta }) {
  return { success: true, meta, results: { columns, rows } };
}
