// R2. Each probe has its own keys.

import { each } from "../support.js";

const DIGITS = "0123456789";
const MIB = 1 << 20;
const [PAST, FUTURE] = [new Date(1e12), new Date(4e12)];

/** Applications match the number at the end of an error's message. */
const outcomes = (inputs, call = (input) => input()) =>
  each(inputs, (input) => call(input).catch(({ name, message }) => [name, message.match(/\(\d{5}\)$/)?.[0]]));

/** The fields that are the same in each run. */
function fields(object) {
  if (!object) return object;
  const { key, size, etag, httpEtag, httpMetadata, customMetadata, checksums, range } = object;
  const stable = { key, size, etag, httpEtag, httpMetadata, customMetadata, checksums, range };
  return [JSON.parse(JSON.stringify(stable)), object.version.length, object.uploaded instanceof Date, "body" in object];
}

function conditions({ etag, httpEtag }) {
  const headers = (name, values) => values.map((value) => new Headers({ [name]: value }));
  return [
    {},
    new Headers(),
    ...["etagMatches", "etagDoesNotMatch"].flatMap((name) =>
      [etag, httpEtag, "other", "*", "", undefined, 1].map((tag) => ({ [name]: tag })),
    ),
    ...["uploadedBefore", "uploadedAfter"].flatMap((name) => [PAST, FUTURE, "a"].map((date) => ({ [name]: date }))),
    ...["if-match", "if-none-match"].flatMap((name) =>
      headers(name, [`"a", ${httpEtag}`, `W/${httpEtag}`, '"a"', "*", etag]),
    ),
    ...["if-modified-since", "if-unmodified-since"].flatMap((name) =>
      headers(name, [PAST.toUTCString(), FUTURE.toUTCString()]),
    ),
    { etagMatches: etag, uploadedBefore: PAST },
    { etagDoesNotMatch: "other", uploadedAfter: FUTURE, unknown: 1 },
  ];
}

export const probes = {
  values: ({ env: { BUCKET } }) =>
    outcomes(
      [
        "",
        "\ufeffa",
        null,
        undefined,
        1,
        {},
        Uint8Array.of(1, 2).subarray(1),
        new ArrayBuffer(1),
        new Blob(["a"], { type: "a/b" }),
        new Response("stream").body,
      ],
      async (value) => {
        const [written, read] = [await BUCKET.put("value", value, { unknown: 1 }), await BUCKET.get("value")];
        return [fields(written), fields(read), await read.text()];
      },
    ),

  keys: ({ env: { BUCKET } }) =>
    outcomes(
      ["", "/", "k/../a//", "k/%", "k/%!%", "k/\n%0A", "k/김😀", "k/é\x7f\x85", 7, null, "l".repeat(1024), "l".repeat(1025)],
      async (key) => [
        (await BUCKET.put(key, "a")).key,
        (await BUCKET.list({ prefix: String(key), limit: 1 })).objects[0].key,
        await (await BUCKET.get(key)).text(),
        await BUCKET.delete([key, "absent"]),
        await BUCKET.head(key),
        await BUCKET.get(key),
      ],
    ),

  metadata: ({ env: { BUCKET } }) =>
    outcomes(
      [
        {
          httpMetadata: {
            contentType: "a/b",
            contentLanguage: "ko",
            contentDisposition: "김.txt",
            contentEncoding: "gzip",
            cacheControl: "private",
            cacheExpiry: FUTURE,
            unknown: 1,
          },
        },
        { httpMetadata: new Headers({ "content-type": "a/b", expires: PAST.toUTCString(), other: "1" }) },
        { httpMetadata: { contentType: undefined }, customMetadata: { By: "김\n", n: 1, u: undefined } },
        { customMetadata: { a: "a".repeat(20_000) } },
        { customMetadata: "a" },
        null,
      ],
      async (options) => {
        await BUCKET.put("metadata", "", options);
        const [object, headers] = [await BUCKET.head("metadata"), new Headers()];
        object.writeHttpMetadata(headers);
        const { objects } = await BUCKET.list({ prefix: "metadata", include: ["httpMetadata", "customMetadata"] });
        return [fields(object), headers, fields(objects[0])];
      },
    ),

  async bodies({ env: { BUCKET } }) {
    await BUCKET.put("body", "[1]", { httpMetadata: { contentType: "a/b" } });
    const readers = [
      ...["text", "json", "arrayBuffer"].map((method) => (object) => object[method]()),
      async (object) => (await object.bytes()).buffer,
      async (object) => (await object.blob()).type,
      (object) => new Response(object.body).text(),
      async (object) => (await BUCKET.put("body-copy", object.body)).etag,
    ];
    return each(readers, async (read) => {
      const object = await BUCKET.get("body");
      return [object.bodyUsed, await read(object), object.bodyUsed, await each([object], read)];
    });
  },

  async ranges({ env: { BUCKET } }) {
    await BUCKET.put("range", DIGITS);
    const headers = ["1-3", "8-", "-2", "-20", "5-50", "10-", "3-1", "0-1,3-4", "a"].map(
      (range) => new Headers({ range: `bytes=${range}` }),
    );
    const single = ["offset", "length", "suffix"].flatMap((name) =>
      [0, 3, "3", 10, 11, -1, 1.5].map((value) => ({ [name]: value })),
    );
    return outcomes(
      [...headers, new Headers(), ...single, {}, { offset: 8, length: 5 }, { offset: 1, suffix: 1 }],
      async (range) => {
        const object = await BUCKET.get("range", { range });
        return [object.range.offset, object.range.length, object.size, await object.text()];
      },
    );
  },

  async conditions({ env: { BUCKET } }) {
    return outcomes(conditions(await BUCKET.put("condition", DIGITS)), async (onlyIf) => [
      "body" in (await BUCKET.get("condition", { onlyIf })),
      (await BUCKET.put("condition", DIGITS, { onlyIf }))?.size,
      (await BUCKET.put("condition-new", new Response("a").body, { onlyIf }))?.size,
      await BUCKET.delete("condition-new"),
    ]);
  },

  async oneConditionalWriteWins({ env: { BUCKET } }) {
    await BUCKET.delete("race");
    const race = async (values, onlyIf) => {
      const winners = (await Promise.all(values.map((value) => BUCKET.put("race", value, { onlyIf })))).filter(Boolean);
      return [winners.length, winners[0].etag === (await BUCKET.head("race")).etag];
    };
    return [
      await race(["a", "b", "c"], { etagDoesNotMatch: "*" }),
      await race(["d", "e".repeat(MIB), "f"], { etagMatches: (await BUCKET.head("race")).etag }),
    ];
  },

  checksums: ({ env: { BUCKET } }) =>
    each(["MD5", "SHA-1", "SHA-256", "SHA-384", "SHA-512"], async (algorithm) => {
      const name = algorithm.toLowerCase().replace("-", "");
      const digest = new Uint8Array(await crypto.subtle.digest(algorithm, new TextEncoder().encode(DIGITS)));
      const put = async (value, options) => fields(await BUCKET.put("checksum", value, options));
      return [
        await outcomes([digest.buffer, digest.toHex(), "ab", "zz".repeat(digest.length)], (sum) =>
          put(DIGITS, { [name]: sum }),
        ),
        await outcomes([{ [name]: digest }, { md5: new ArrayBuffer(16), sha1: new ArrayBuffer(20) }], (options) =>
          put(new Response("other").body, options),
        ),
        (await BUCKET.head("checksum")).checksums[name],
      ];
    }),

  async list({ env: { BUCKET } }) {
    await each(["", "B", "a/1", "a/2", "a-b", "b--c", "😀", "\uff5e"], (key) => BUCKET.put(`list/${key}`, null));
    const limits = [3, 0, 1001].map((limit) => ({ limit }));
    return outcomes(
      [
        ...limits,
        { delimiter: "/", limit: 2 },
        { delimiter: "--" },
        { delimiter: "", unknown: 1 },
        { startAfter: "list/a/1", delimiter: "/" },
        { prefix: "absent" },
      ],
      async (options) => {
        const pages = [];
        do pages.push(await BUCKET.list({ prefix: "list/", cursor: pages.at(-1)?.cursor, ...options }));
        while (pages.at(-1).truncated);
        return pages.map((page) => [page.objects.map(({ key }) => key), page.delimitedPrefixes, typeof page.cursor]);
      },
    );
  },

  async multipart({ env: { BUCKET } }) {
    await BUCKET.delete("parts");
    const { key, uploadId } = await BUCKET.createMultipartUpload("parts", {
      httpMetadata: { contentType: "a/b" },
      customMetadata: { a: "b" },
    });
    const upload = BUCKET.resumeMultipartUpload(key, uploadId);
    const replaced = await upload.uploadPart(3, "old");
    const [last, unused] = [
      await upload.uploadPart(3, new Response("end").body),
      await upload.uploadPart(4, new Blob(["a"])),
    ];
    const first = await upload.uploadPart(1, new Uint8Array(5 * MIB).fill(97));
    return outcomes([
      () => BUCKET.head(key),
      ...[0, 10_001].map((number) => () => upload.uploadPart(number, "a")),
      () => BUCKET.resumeMultipartUpload("other", uploadId).uploadPart(1, "a"),
      () => BUCKET.resumeMultipartUpload(key, "").uploadPart(1, "a"),
      ...[[first, replaced], [last, unused], [{ ...last, partNumber: 2 }], [first, last], [first, last]].map(
        (parts) => () => upload.complete(parts).then(fields),
      ),
      () => upload.abort(),
      async () => (await BUCKET.get(key, { range: { suffix: 5 } })).text(),
      () => BUCKET.head(key).then(fields),
    ]);
  },

  async abortedUpload({ env: { BUCKET } }) {
    const upload = await BUCKET.createMultipartUpload("aborted");
    const part = await upload.uploadPart(1, "a");
    return outcomes([
      () => upload.abort(),
      () => upload.abort(),
      () => upload.uploadPart(1, "a"),
      () => upload.complete([part]),
      () => BUCKET.head("aborted"),
    ]);
  },

  encryption: async ({ env: { BUCKET } }) =>
    (await BUCKET.put("encrypted", "a", { ssecKey: new ArrayBuffer(32) })).size,

  limits: ({ env: { BUCKET } }) =>
    each([
      async () =>
        (await BUCKET.put("limits", ReadableStream.from([Uint8Array.of(1)]), { customMetadata: { a: "b" } })).size,
      async () => (await BUCKET.list({ prefix: "limits" })).objects[0].customMetadata,
    ]),
};
