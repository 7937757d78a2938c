// Runs D1's statements on the host's SQLite.
//
// Each call takes a connection from the host's pool, and returns it before any other code runs. So no request sees the
// transaction of another. Only the conversion of the results follows the commit.

import { drop, host } from "./host.js";
import { controlsTransaction, splitStatements } from "./sql.js";

const QUERY = /^\s*SELECT\b/i;
const SCHEMA_CHANGE = /^\s*(ALTER|CREATE|DROP)\b/i;
const ROW_CHANGE = /^\s*(DELETE|INSERT|REPLACE|UPDATE|WITH\b[^]*\b(DELETE|INTO|UPDATE))\b/i;
const LAST_ROW_ID = /\blast_insert_rowid\b/i;

/** The names of result codes, by their numbers: https://sqlite.org/rescode.html */
const PRIMARY_CODES =
  `OK ERROR INTERNAL PERM ABORT BUSY LOCKED NOMEM READONLY INTERRUPT IOERR CORRUPT NOTFOUND FULL
  CANTOPEN PROTOCOL EMPTY SCHEMA TOOBIG CONSTRAINT MISMATCH MISUSE NOLFS AUTH FORMAT RANGE NOTADB`.split(
    /\s+/,
  );
const CONSTRAINT_CODES =
  ` CHECK COMMITHOOK FOREIGNKEY FUNCTION NOTNULL PRIMARYKEY TRIGGER UNIQUE VTAB ROWID PINNED
  DATATYPE`.split(/\s+/);

/** An error in D1's form, which applications match. */
export function d1Error(reason, kind = "D1_ERROR", subject = "") {
  return new Error(`${kind}: ${reason}${subject && ` (${subject})`}`, { cause: new Error(reason) });
}

export class Connector {
  #label;
  /** D1 has one connection, so `last_insert_rowid()` knows the inserts of earlier calls. This is the instance's last. */
  #lastRowId;

  constructor(label, lastRowId = 0n) {
    this.#label = label;
    this.#lastRowId = lastRowId;
  }

  get lastRowId() {
    return this.#lastRowId;
  }

  /** Runs `{ statement, params }` atomically. Returns `columns`, `rows` as arrays, and `meta`, for each that has SQL. */
  run(prepared) {
    const scripts = prepared.map(toScript).filter(({ statements }) => statements.length > 0);
    const statements = scripts.flatMap((script) => script.statements);
    if (statements.length === 0) throw d1Error("No SQL statements detected.");
    // A `BEGIN` would end with its call, and protect none of the later ones. A `COMMIT` would split a batch.
    if (statements.some((statement) => !QUERY.test(statement) && controlsTransaction(statement)))
      throw d1Error("SQL cannot begin or end a transaction or a savepoint: use batch");
    const connection = callSqlite(() => host().sqlite.Connection.open(this.#label));
    try {
      if (statements.some((statement) => LAST_ROW_ID.test(statement))) this.#restoreLastRowId(connection);
      const started = Date.now();
      const results = runAll(connection, scripts.flatMap(withParameters));
      const duration = (Date.now() - started) / scripts.length;
      let end = 0;
      return scripts.map(({ statements: own }) => {
        end += own.length;
        return this.#toTable(own, results.slice(end - own.length, end), duration);
      });
    } finally {
      drop(connection);
    }
  }

  /** The rows are those of the last statement. */
  #toTable(statements, results, duration) {
    const { columns, rows, lastInsertRowid } = results.at(-1);
    const changes = results.reduce((sum, result) => sum + result.changes, 0);
    this.#lastRowId = BigInt(lastInsertRowid) || this.#lastRowId;
    const meta = {
      served_by: "naru",
      duration,
      changes,
      last_row_id: Number(this.#lastRowId),
      changed_db: changes > 0 || statements.some((statement) => SCHEMA_CHANGE.test(statement)),
      rows_read: rows.length,
      rows_written: changes,
    };
    return { columns, rows, meta };
  }

  /** SQL can set the value only by writing. A temporary table is in the connection's memory. */
  #restoreLastRowId(connection) {
    execute(connection, "CREATE TEMP TABLE naru_last_row (id INTEGER PRIMARY KEY)");
    execute(connection, `INSERT INTO temp.naru_last_row VALUES (${this.#lastRowId})`);
  }
}

function toScript({ statement, params }) {
  if (typeof statement !== "string")
    throw d1Error("prepare takes a string, and batch the results of prepare");
  const isPlain = /^\s*\w/.test(statement) && !statement.includes(";");
  return { statements: isPlain ? [statement] : splitStatements(statement), parameters: params.map(toSqlite) };
}

/** The parameters are those of a script's last statement. */
function withParameters({ statements, parameters }) {
  return statements.map((sql, index) => ({
    sql,
    parameters: index === statements.length - 1 ? parameters : [],
  }));
}

/** A single change of rows needs a transaction, too: https://sqlite.org/lang_conflict.html describes `FAIL`. */
function runAll(connection, statements) {
  const [{ sql, parameters }] = statements;
  if (statements.length === 1 && !ROW_CHANGE.test(sql)) return execute(connection, sql, parameters);
  return JSON.parse(callSqlite(() => connection.batchJson(statements)));
}

function execute(connection, sql, parameters = []) {
  return JSON.parse(callSqlite(() => connection.executeJson(sql, parameters)));
}

function callSqlite(call) {
  try {
    return call();
  } catch (error) {
    if (!error?.payload) throw error;
    const { code, message } = error.payload;
    const name = `SQLITE_${PRIMARY_CODES[code & 0xff]}`;
    const constraint = name === "SQLITE_CONSTRAINT" && CONSTRAINT_CODES[code >> 8];
    throw d1Error(`${message}: ${name}${constraint ? ` (extended: ${name}_${constraint})` : ""}`);
  }
}

/** D1 passes values as JSON: each number is a `REAL`, and one that is not finite is `NULL`. */
function toSqlite(value) {
  if (typeof value === "string") return { tag: "text", val: value };
  if (value instanceof Uint8Array) return { tag: "blob", val: value };
  return Number.isFinite(value) ? { tag: "real", val: value || 0 } : { tag: "null" };
}
