// tests/tests/applications/drivers.rs starts the servers, and writes guide.js.

import { connect } from "cloudflare:sockets";
import { env } from "cloudflare:workers";
import assert from "node:assert";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";
import Redis from "ioredis";
import mysql from "mysql2/promise";
import pg from "pg";
import postgres from "postgres";
import guide from "./guide.js";

const PLAIN = env.HYPERDRIVE.connectionString;
const HAS_TLS = "select ssl, now() from pg_stat_ssl where pid = pg_backend_pid()";
const REDIS_TLS = { ca: env.REDIS_CA, cert: env.REDIS_CA, key: env.REDIS_KEY };
/** More than one call of the host moves. */
const LARGE = "0123456".repeat(30_000);

async function fails(promise, pattern) {
  const outcome = await promise.then(
    () => "it succeeded",
    (error) => `${error.code} ${error.message}`,
  );
  assert.ok(pattern.test(outcome), outcome);
}

async function withPg(options, text = HAS_TLS, values = []) {
  const client = new pg.Client(options);
  await client.connect();
  return (await client.query(text, values).finally(() => client.end())).rows[0];
}

async function withPostgres(url) {
  const sql = postgres(url);
  return (await sql.unsafe(HAS_TLS).finally(() => sql.end()))[0];
}

async function mysqlTlsVersion(options) {
  const { host, port, user, password, database } = env.MYSQL;
  const connection = await mysql.createConnection({ host, port, user, password, database, ...options });
  const [[row]] = await connection.execute("show session status like 'Ssl_version'").finally(() => connection.end());
  return row.Value;
}

async function handshake(options) {
  const socket = tls.connect({ host: "rediss", port: 6379, ...REDIS_TLS, ...options });
  await once(socket, "secureConnect");
  return socket.destroy();
}

async function checkPostgresDriver(query) {
  const { ssl, now } = await query(PLAIN);
  assert.ok(ssl === false && now instanceof Date);
  assert.ok((await query(env.DATABASE_URL)).ssl);
  await fails(query(PLAIN.replace("PASSWORD", "wrong")), /password authentication failed for user "app"/);
  await fails(query(env.DATABASE_URL.replace("@postgres", "@postgres.default")), /ALTNAME_INVALID .* not trusted/);
}

const checks = {
  async pg() {
    await checkPostgresDriver(withPg);
    assert.ok((await withPg(env.DATABASE_URL, "select $1::text", [LARGE])).text === LARGE);
    await fails(withPg({ connectionString: PLAIN, ssl: { ca: env.REDIS_CA } }), /postgres:5432 .* not trusted .* its CA/);
  },
  postgres: () => checkPostgresDriver(withPostgres),
  async mysql2() {
    assert.equal(await mysqlTlsVersion({ host: "mysql.default" }), "");
    assert.equal(await mysqlTlsVersion({ ssl: { verifyIdentity: true } }), "TLSv1.3");
    await fails(mysqlTlsVersion({}), /the secret MYSQL requires TLS/);
    await fails(mysqlTlsVersion({ ssl: {}, password: "wrong" }), /Access denied/);
    await fails(mysqlTlsVersion({ ssl: { ca: env.REDIS_CA } }), /not trusted/);
  },
  async ioredis() {
    for (const options of [{ host: "redis" }, { host: "rediss", tls: REDIS_TLS }]) {
      const redis = new Redis({ ...options, password: "PASSWORD", retryStrategy: null });
      await redis.set(options.host, "안녕");
      assert.equal(await redis.get(options.host), "안녕");
      await redis.quit();
    }
  },
  async tls() {
    assert.equal((await handshake({})).getPeerCertificate().subjectaltname, "DNS:rediss");
    assert.equal((await handshake({ ca: undefined, rejectUnauthorized: false })).authorized, false);
    await handshake({ servername: "other", checkServerIdentity() {} });
    await fails(handshake({ ca: undefined, checkServerIdentity() {} }), /not trusted/);
    await fails(handshake({ servername: "other", checkServerIdentity: tls.checkServerIdentity }), /ALTNAME_INVALID/);
    await fails(handshake({ ca: "nonsense" }), /not certificates in PEM/);
    await fails(handshake({ host: "mysql", port: 3306 }), /EPROTO/);
  },
  async net() {
    await fails(once(net.connect(1), "connect"), /ECONNREFUSED the connection to localhost:1 failed/);
    const silent = net.connect({ host: "redis", port: 6379, timeout: 1 });
    await once(silent, "timeout");
    await once(silent.end(), "close");
  },
  async sockets() {
    const socket = connect("redis:6379");
    await socket.writable.getWriter().write(new TextEncoder().encode("QUIT\r\n"));
    assert.equal(await new Response(socket.readable).text(), "+OK\r\n");
    await socket.closed;
    await fails(connect("echo:443", { secureTransport: "on" }).opened, /not trusted/);
  },
};

const pool = new pg.Pool({ connectionString: env.DATABASE_URL, application_name: "pool", idleTimeoutMillis: 0 });
pool.on("error", () => {});

const visitor = new AsyncLocalStorage();
/** Reads the store in the context of the instance's first request to the pool. */
let readFirstStore;

async function queryPool() {
  assert.equal(readFirstStore?.(), undefined);
  readFirstStore ??= AsyncLocalStorage.bind(() => visitor.getStore());
  const { rows } = await pool.query("select pg_backend_pid() as pid");
  assert.equal(visitor.getStore(), "kim");
  return rows[0].pid;
}

const single = postgres(PLAIN, { max: 1 });
const mysqlPool = mysql.createPool("mysql://app:PASSWORD@mysql.default/shop");

/** Runs statements on a pool's connection, and returns the last one's first value. */
async function runScript(query, script) {
  let rows;
  for (const statement of decodeURIComponent(script).split(";")) rows = await query(statement);
  return Object.values(rows[0])[0];
}

const routes = {
  pg: (script) => runScript(async (text) => (await pool.query(text)).rows, script),
  postgres: (script) => runScript((text) => single.unsafe(text), script),
  mysql2: (script) => runScript(async (text) => (await mysqlPool.query(text))[0], script),
  checks: (name) => (name ? checks[name]().then(() => "ok") : JSON.stringify(Object.keys(checks))),
  pool: () => visitor.run("kim", queryPool),
  forget: async () => void (await new pg.Client({ connectionString: PLAIN, application_name: "forgotten" }).connect()),
};

export default {
  async fetch(request) {
    const [, route, name] = new URL(request.url).pathname.split("/");
    try {
      return route ? new Response(await routes[route](name)) : await guide.fetch(request, env);
    } catch (error) {
      return new Response(`${error}\n${error.stack}`, { status: 500 });
    }
  },
};
