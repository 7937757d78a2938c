// An SQLite database with the methods of D1: https://developers.cloudflare.com/d1/worker-api/
//
// Each call takes a connection from the host's pool, and returns it before any other code runs. So no request sees the
// transaction of another.

import { bytesOf, callHost, checkOptions, drop, host, unsupported } from "./host.js";
import { controlsTransaction, splitStatements } from "./sql.js";

const COUNTERS = "SELECT total_changes(), last_insert_rowid()";
const QUERY = /^\s*SELECT\b/i;
/** The key of a statement's text and parameters, which `batch` reads. */
const SOURCE = Symbol("source");

export class D1Database {
  #label;

  constructor(label) {
    this.#label = label;
  }

  prepare(sql) {
    return new D1PreparedStatement(this.#label, { sql: String(sql), parameters: [] });
  }

  /** Runs the statements as one transaction. */
  async batch(statements) {
    const sources = Array.from(statements, (statement) => statement?.[SOURCE]);
    if (sources.includes(undefined)) throw new TypeError("D1_TYPE_ERROR: batch takes the results of prepare");
    const isQuery = sources.every(({ sql }) => QUERY.test(sql) && !sql.includes(";"));
    return withConnection(this.#label, (connection) =>
      connection.transaction(isQuery ? "DEFERRED" : "IMMEDIATE", () =>
        sources.map((source) => connection.result(source)),
      ),
    );
  }

  /** Runs each line of `sql`. As in D1, a statement cannot continue on the next line. */
  async exec(sql) {
    const started = Date.now();
    const statements = String(sql).split("\n").flatMap(splitStatements);
    statements.forEach(refuseTransaction);
    withConnection(this.#label, (connection) => {
      connection.transaction("IMMEDIATE", () =>
        statements.forEach((statement) => connection.execute(statement)),
      );
    });
    return { count: statements.length, duration: Date.now() - started };
  }

  /** Every read sees all earlier writes, so a session needs no bookmark. */
  withSession() {
    return {
      prepare: (sql) => this.prepare(sql),
      batch: (statements) => this.batch(statements),
      getBookmark: () => null,
    };
  }

  async dump() {
    throw unsupported("dump of D1: use `naru db export`");
  }
}

class D1PreparedStatement {
  #label;

  constructor(label, source) {
    this.#label = label;
    this[SOURCE] = source;
  }

  bind(...values) {
    return new D1PreparedStatement(this.#label, { sql: this[SOURCE].sql, parameters: values.map(toSqlite) });
  }

  async first(column) {
    const { columns, rows } = this.#table();
    if (rows.length === 0) return null;
    const row = rowObject(columns, rows[0]);
    if (column === undefined) return row;
    if (!columns.includes(column)) throw new Error(`D1_COLUMN_NOTFOUND: the result has no column ${column}`);
    return row[column];
  }

  async all() {
    return withConnection(this.#label, (connection) => connection.result(this[SOURCE]));
  }

  async run() {
    return this.all();
  }

  async raw(options) {
    checkOptions("D1 raw", options, ["columnNames"]);
    const { columns, rows } = this.#table();
    return options?.columnNames ? [columns, ...rows] : rows;
  }

  #table() {
    return withConnection(this.#label, (connection) => connection.table(this[SOURCE]));
  }
}

function withConnection(label, use) {
  const resource = callHost("D1_ERROR", () => host().sqlite.Connection.open(label));
  try {
    return use(new Connection(resource));
  } finally {
    drop(resource);
  }
}

class Connection {
  #resource;
  #isInTransaction = false;
  /** Whether a statement may have changed rows since the counters were read. */
  #hasWritten = false;
  #totalChanges = 0;
  #lastRowId = 0;

  constructor(resource) {
    this.#resource = resource;
  }

  /** Runs one statement, and returns its `columns`, and its `rows` as arrays. */
  execute(sql, parameters = []) {
    const { columns, rows } = callHost("D1_ERROR", () => this.#resource.execute(sql, parameters));
    return { columns, rows: rows.map((row) => row.values.map(fromSqlite)) };
  }

  /** As `execute`, for any number of statements. The parameters and the result are those of the last. */
  table({ sql, parameters }) {
    const statements = sql.includes(";") ? splitStatements(sql) : [sql];
    const others = statements.filter((statement) => !QUERY.test(statement));
    others.forEach(refuseTransaction);
    this.#hasWritten ||= others.length > 0;
    const last = statements.pop() ?? "";
    const run = () => {
      for (const statement of statements) this.execute(statement);
      return this.execute(last, parameters);
    };
    return statements.length === 0 || this.#isInTransaction ? run() : this.transaction("IMMEDIATE", run);
  }

  /** As `table`, in the form of a `D1Result`. */
  result(source) {
    const [started, changesBefore] = [Date.now(), this.#totalChanges];
    const { columns, rows } = this.table(source);
    if (this.#hasWritten) [this.#totalChanges, this.#lastRowId] = this.execute(COUNTERS).rows[0];
    this.#hasWritten = false;
    const meta = {
      duration: Date.now() - started,
      changes: this.#totalChanges - changesBefore,
      last_row_id: this.#lastRowId,
    };
    return { success: true, meta, results: rows.map((row) => rowObject(columns, row)) };
  }

  transaction(mode, run) {
    this.execute(`BEGIN ${mode}`);
    this.#isInTransaction = true;
    try {
      const result = run();
      this.execute("COMMIT");
      return result;
    } catch (error) {
      this.#rollBack();
      throw error;
    } finally {
      this.#isInTransaction = false;
    }
  }

  /** The host also rolls back a connection that is dropped, but only later, while other writers wait. */
  #rollBack() {
    try {
      this.execute("ROLLBACK");
    } catch {
      // Some errors end the transaction themselves.
    }
  }
}

/** A `BEGIN` would end with its call, and protect none of the later ones. A `COMMIT` would split a batch. */
function refuseTransaction(statement) {
  if (controlsTransaction(statement)) {
    throw new Error("D1_ERROR: SQL cannot begin or end a transaction or a savepoint: use batch");
  }
}

function rowObject(columns, row) {
  return Object.fromEntries(columns.map((name, index) => [name, row[index]]));
}

function toSqlite(value) {
  if (value === null) return { tag: "null" };
  if (typeof value === "string") return { tag: "text", val: value };
  if (typeof value === "boolean" || Number.isSafeInteger(value))
    return { tag: "integer", val: BigInt(value) };
  if (typeof value === "number") return { tag: "real", val: value };
  const isByte = (item) => Number.isInteger(item) && item >= 0 && item < 256;
  const bytes = Array.isArray(value) && value.every(isByte) ? Uint8Array.from(value) : bytesOf(value);
  if (bytes) return { tag: "blob", val: bytes };
  throw new TypeError(`D1_TYPE_ERROR: a value of the type ${typeof value} cannot be bound`);
}

function fromSqlite({ tag, val }) {
  if (tag === "integer") return Number(val);
  if (tag === "blob") return Array.from(val);
  return tag === "null" ? null : val;
}
