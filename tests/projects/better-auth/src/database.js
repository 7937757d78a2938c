// Drizzle on PostgreSQL if there is a Hyperdrive binding, and otherwise on D1.

import { drizzle as onD1 } from "drizzle-orm/d1";
import { drizzle as onPostgres } from "drizzle-orm/node-postgres";
import * as postgres from "drizzle-orm/pg-core";
import * as sqlite from "drizzle-orm/sqlite-core";
import { Client } from "pg";

const columns = (type, names) => Object.fromEntries(names.split(" ").map((name) => [name, type()]));

function defineSchema(table, { text, timestamp, boolean }) {
  const model = (name, texts, others) =>
    table(name, { ...columns(text, `id ${texts}`), ...columns(timestamp, "createdAt updatedAt"), ...others });
  const expiries = columns(timestamp, "accessTokenExpiresAt refreshTokenExpiresAt");
  return {
    user: model("user", "name email image", { emailVerified: boolean() }),
    session: model("session", "userId token ipAddress userAgent", { expiresAt: timestamp() }),
    account: model("account", "userId accountId providerId password scope idToken accessToken refreshToken", expiries),
    verification: model("verification", "identifier value", { expiresAt: timestamp() }),
    memo: table("memo", columns(text, "userId content")),
  };
}

const POSTGRES_SCHEMA = defineSchema(postgres.pgTable, postgres);
const SQLITE_SCHEMA = defineSchema(sqlite.sqliteTable, {
  text: sqlite.text,
  timestamp: () => sqlite.integer({ mode: "timestamp_ms" }),
  boolean: () => sqlite.integer({ mode: "boolean" }),
});

/** Returns the result of `use(db, { provider, schema })`. */
export async function withDatabase(env, use) {
  const casing = "snake_case";
  if (!env.HYPERDRIVE) return use(onD1(env.DB, { casing }), { provider: "sqlite", schema: SQLITE_SCHEMA });
  const client = new Client(env.HYPERDRIVE.connectionString);
  await client.connect();
  return use(onPostgres(client, { casing }), { provider: "pg", schema: POSTGRES_SCHEMA }).finally(() => client.end());
}
