// D1. Each probe makes its own tables.

import { attempt, each } from "../support.js";

const create = (DB, name, columns) => DB.exec(`DROP TABLE IF EXISTS ${name}\nCREATE TABLE ${name} ${columns}`);
const rows = (DB, sql, ...values) =>
  DB.prepare(sql)
    .bind(...values)
    .raw();
const summary = ({ meta, ...result }) => [
  result,
  meta.changes,
  meta.last_row_id,
  meta.changed_db,
  meta.rows_written > 0,
  typeof meta.duration,
];

/** Applications match the text of errors. */
async function failure(call) {
  try {
    return await call();
  } catch ({ name, message, cause }) {
    return [name, message, cause?.message];
  }
}

export const probes = {
  parameters: ({ env: { DB } }) =>
    each(
      [
        1,
        -0,
        1.5,
        2 ** 53,
        1e300,
        NaN,
        Infinity,
        true,
        null,
        "",
        "1",
        "\ufeffa",
        "😀",
        [],
        [1, 255],
        [256],
        Uint8Array.of(1, 2).subarray(1),
        new ArrayBuffer(2),
        undefined,
        1n,
        {},
      ],
      (value) => failure(() => rows(DB, "SELECT ?1, typeof(?1)", value)),
    ),

  loneSurrogate: async ({ env: { DB } }) => /^a\ufffd+$/.test(await rows(DB, "SELECT ?", "a\ud83d")),

  columnNames: async ({ env: { DB } }) =>
    Object.entries(await DB.prepare(`SELECT 1 AS a, 'x"\n' AS __proto__, 3 AS a, 4 AS "7"`).first()),

  async numbers({ env: { DB } }) {
    await create(DB, "numbers", "(i INTEGER, t TEXT)");
    return [
      await rows(DB, "INSERT INTO numbers VALUES (?1, ?1) RETURNING *, typeof(i)", 42),
      await rows(DB, "INSERT INTO numbers (rowid) VALUES (9223372036854775807) RETURNING rowid, -rowid"),
      await rows(DB, "SELECT 7 / ?, 9007199254740993, 1e999, floor(1.5), pow(2, 3), x'00ff' LIMIT ?", 2, 1),
    ];
  },

  placeholders: ({ env: { DB } }) =>
    each(
      [
        ["SELECT ?2, ?1", 1, 2],
        ["SELECT :a", 1],
        ["SELECT ?"],
        ["SELECT 1", 1],
        ["SELECT 1; SELECT ?, ';';", 2],
        ["SELECT ?; SELECT 1", 1],
        ["/* a */ SELECT 1 -- ;"],
        [""],
        [" ; "],
        [undefined],
      ],
      (args) => rows(DB, ...args),
    ),

  results: ({ env: { DB } }) =>
    each(["SELECT 1 a, 2 a, NULL b, 3 __proto__, 4 '0'", "SELECT 1 a WHERE 0"], async (sql) => {
      const statement = DB.prepare(sql);
      return [
        await each([undefined, "a", "b", "c", 0], (column) => failure(() => statement.first(column))),
        await each([undefined, null, { columnNames: true, unknown: 1 }], (options) => statement.raw(options)),
        await each(["all", "run"], async (method) => (await statement[method]()).results),
        [statement.statement, statement.bind(1).bind("a", true).params],
      ];
    }),

  async meta({ env: { DB } }) {
    await create(DB, "counted", "(id INTEGER PRIMARY KEY, a)");
    const statements = [
      "INSERT INTO counted VALUES (7, 1), (77, 1) RETURNING id",
      "UPDATE counted SET a = 2",
      "DELETE FROM counted WHERE 0",
      "INSERT OR IGNORE INTO counted VALUES (7, 1)",
      "INSERT INTO counted (a) VALUES (last_insert_rowid()) RETURNING a",
      "SELECT * FROM counted",
    ];
    return each(statements, async (sql) => [
      summary(await DB.prepare(sql).run()),
      await DB.prepare("SELECT last_insert_rowid()").first(),
    ]);
  },

  async statistics({ env: { DB } }) {
    const { meta } = await DB.prepare("SELECT count(*) FROM sqlite_schema").run();
    return [meta.rows_read, typeof meta.size_after];
  },

  async errors({ env: { DB } }) {
    await create(
      DB,
      "checked",
      "(id INTEGER PRIMARY KEY, a INT UNIQUE NOT NULL CHECK (a > 0), b INT REFERENCES checked) STRICT",
    );
    const values = ["1, 1, 1", "1, 2, 1", "2, 1, 1", "2, NULL, 1", "2, 0, 1", "2, 2, 9", "2, 'a', 1", "'a', 2, 1"];
    const inserts = values.map((row) => `INSERT INTO checked VALUES (${row})`);
    return each([...inserts, "SELECT * FROM absent", "SELECT json('{')"], (sql) => failure(() => rows(DB, sql)));
  },

  syntaxError: ({ env: { DB } }) => rows(DB, "SELEC 1").catch((error) => error.message),

  async failedWritesLeaveNothing({ env: { DB } }) {
    const statements = [
      "INSERT OR FAIL INTO atomic VALUES (1), (1)",
      "INSERT INTO atomic VALUES (2), (2)",
      "INSERT INTO atomic VALUES (3); SELECT absent",
      "INSERT INTO atomic VALUES (4) RETURNING json('{')",
      "INSERT INTO atomic VALUES (5); COMMIT",
      "BEGIN",
      "/* a */ SAVEPOINT a",
    ];
    return each(["(a UNIQUE)", "(a UNIQUE ON CONFLICT FAIL)"], async (columns) => {
      await create(DB, "atomic", columns);
      return [
        await each(statements, (sql) => each([() => rows(DB, sql), () => DB.exec(sql)])),
        await rows(DB, "SELECT * FROM atomic"),
      ];
    });
  },

  async batch({ env: { DB } }) {
    await create(DB, "batched", "(id INTEGER PRIMARY KEY, a UNIQUE)");
    const [insert, select] = [
      DB.prepare("INSERT INTO batched (a) VALUES (?)"),
      DB.prepare("SELECT *, last_insert_rowid() FROM batched"),
    ];
    return [
      await each(
        [
          [insert.bind(1), insert.bind(2), select],
          [],
          [insert.bind(3), insert.bind(1)],
          ["SELECT 1"],
          [null],
          undefined,
        ],
        async (statements) => (await DB.batch(statements)).map(summary),
      ),
      await rows(DB, "SELECT a FROM batched"),
    ];
  },

  exec: ({ env: { DB } }) =>
    each(["SELECT 1; SELECT 2", "\nSELECT 1;\r\n\nSELECT 2\n", "SELECT\n1", "", undefined], (sql) =>
      DB.exec(sql).then(
        ({ count }) => count,
        ({ name, message }) => [name, message.match(/D1_\w+|SQLITE_\w+/g)],
      ),
    ),

  sessions: ({ env: { DB } }) =>
    each([undefined, null, "first-primary", "first-unconstrained", " 0001 "], async (constraint) => {
      const session = DB.withSession(constraint);
      const statement = session.prepare("SELECT 1 a");
      return [
        session.getBookmark(),
        await statement.first(),
        (await session.batch([statement]))[0].results,
        typeof session.getBookmark(),
      ];
    }),

  dump: async ({ env: { DB } }) => "threw" in (await attempt(() => DB.dump())),

  async deleteWithLimit({ env: { DB } }) {
    await create(DB, "limited", "(a)");
    return rows(DB, "DELETE FROM limited LIMIT 1");
  },
};
