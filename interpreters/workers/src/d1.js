// An SQLite database with the methods of D1: https://developers.cloudflare.com/d1/worker-api/

import { Connector, d1Error } from "./d1-connection.js";
import { bytesOf, unsupported } from "./host.js";

const SESSION_CONSTRAINTS = ["", "first-primary", "first-unconstrained"];

export class D1Database {
  #connector;

  constructor(label) {
    this.#connector = new Connector(label);
  }

  prepare(sql) {
    return new D1PreparedStatement(this.#connector, sql, []);
  }

  /** Runs the statements as one transaction. */
  async batch(statements) {
    return this.#connector.run(statements).map(toResult);
  }

  /** Runs the lines of `sql` as one transaction. As in D1, a statement cannot continue on the next line. */
  async exec(sql) {
    const [started, lines] = [Date.now(), sql.trim().split("\n")];
    try {
      const { length } = this.#connector.run(lines.map((statement) => ({ statement, params: [] })));
      return { count: length, duration: Date.now() - started };
    } catch (error) {
      throw d1Error(error.cause?.message ?? error.message, "D1_EXEC_ERROR");
    }
  }

  /** Every read sees all earlier writes, so a bookmark has no effect. It is the time of the session's last call. */
  withSession(constraintOrBookmark) {
    const given = constraintOrBookmark?.trim() ?? "";
    let bookmark = SESSION_CONSTRAINTS.includes(given) ? null : given;
    const run = (statements) => {
      const tables = this.#connector.run(statements);
      bookmark = String(Date.now());
      return tables;
    };
    return {
      prepare: (sql) => new D1PreparedStatement({ run }, sql, []),
      batch: async (statements) => run(statements).map(toResult),
      getBookmark: () => bookmark,
    };
  }

  async dump() {
    throw unsupported("dump of D1: use `naru db export`");
  }
}

class D1PreparedStatement {
  #connector;

  constructor(connector, statement, params) {
    this.#connector = connector;
    // Libraries read these two, although D1 does not document them.
    this.statement = statement;
    this.params = params;
  }

  bind(...values) {
    return new D1PreparedStatement(this.#connector, this.statement, values.map(toParameter));
  }

  async first(column) {
    const { columns, rows } = this.#table();
    if (rows.length === 0) return null;
    const row = rowObject(columns, rows[0]);
    if (column === undefined) return row;
    if (row[column] === undefined) throw d1Error("Column not found", "D1_COLUMN_NOTFOUND", `${column}`);
    return row[column];
  }

  async all() {
    return toResult(this.#table());
  }

  async run() {
    return toResult(this.#table());
  }

  async raw(options) {
    const { columns, rows } = this.#table();
    return options?.columnNames ? [columns, ...rows] : rows;
  }

  #table() {
    return this.#connector.run([this])[0];
  }
}

export function toResult({ columns, rows, meta }) {
  return { success: true, meta, results: rows.map((row) => rowObject(columns, row)) };
}

function rowObject(columns, row) {
  // An assignment is several times as fast, but would take this name for the prototype.
  if (columns.includes("__proto__")) return Object.fromEntries(columns.map((name, index) => [name, row[index]]));
  const object = {};
  for (let index = 0; index < columns.length; index++) object[columns[index]] = row[index];
  return object;
}

/** A string, a number, `null` or a `Uint8Array`. */
function toParameter(value) {
  if (value === null || typeof value === "string" || typeof value === "number") return value;
  if (typeof value === "boolean") return Number(value);
  const isByte = (item) => typeof item === "number" && item >= 0 && item < 256;
  const bytes =
    Array.isArray(value) && value.every(isByte) ? Uint8Array.from(value) : bytesOf(value)?.slice();
  if (bytes) return bytes;
  throw d1Error(`Type '${typeof value}' not supported for value '${value}'`, "D1_TYPE_ERROR");
}
