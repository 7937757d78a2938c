// The guest of tests/benches/distance.rs. Its paths are `/sqlite/REQUEST` and `/postgres/REQUEST`.

import pg from "pg";

const ORDER = "INSERT INTO orders (item) VALUES (1) RETURNING id";
const SELL = "UPDATE items SET sold = sold + 1 WHERE id = 1";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 32, idleTimeoutMillis: 0 });
pool.on("error", (error) => console.warn("an idle connection was lost:", error.message));

const DATABASES = {
  sqlite: ({ DB }) => ({
    first: (sql, ...values) => DB.prepare(sql).bind(...values).first(),
    batch: async (statements) => (await DB.batch(statements.map((sql) => DB.prepare(sql))))[0].results[0],
  }),
  postgres: () => ({
    first: async (sql, ...values) => (await pool.query(sql.replace("?", () => "$1"), values)).rows[0],
    // The statements of one message are a transaction, which takes one round trip to the server.
    batch: async (statements) => (await pool.query(statements.join(";")))[0].rows[0],
  }),
};

// Each throws if a row is missing.
const REQUESTS = {
  async page(database) {
    const names = [];
    for (let id = 1; id <= 10; id++) names.push((await database.first("SELECT * FROM items WHERE id = ?", id)).name);
    return names;
  },
  insert: async (database) => (await database.first(ORDER)).id,
  batch: async (database) => (await database.batch([ORDER, SELL])).id,
};

export default {
  async fetch(request, env) {
    const [, database, name] = new URL(request.url).pathname.split("/");
    return Response.json(name ? await REQUESTS[name](DATABASES[database](env)) : "ready");
  },
};
