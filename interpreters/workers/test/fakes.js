// Stands in for the interpreter's host, with the rules of Naru's interfaces that the adapter must keep.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

const witError = (payload) => Object.assign(new Error("WIT error"), { payload });

/** The resources that have been neither dropped nor consumed. */
export const open = new Set();

function resource(methods) {
  const value = { ...methods, [Symbol.dispose]: () => assert.ok(open.delete(value), "it was dropped twice") };
  open.add(value);
  return value;
}

export function install(bindings) {
  globalThis[Symbol.for("naru.host")] = bindings;
  globalThis[Symbol.for("naru.node")] = createRequire(import.meta.url);
}

/** One container, whose blobs are the `Buffer`s of the map `blobs`. */
export function blobstore(blobs, isSorted = true) {
  let exists = blobs.size > 0;
  /** The names at the first sorted listing. */
  let sorted;
  const find = (name) => {
    if (!blobs.has(name)) throw witError("object not found");
    return blobs.get(name);
  };
  const container = {
    getData: (name, first, last) =>
      resource({ bytes: new Uint8Array(find(name).subarray(Number(first), Number(last) + 1)) }),
    objectInfo: (name) => ({ size: BigInt(find(name).length), createdAt: 7n }),
    writeData(name, value) {
      assert.ok(name.split("/").every((segment) => !["", ".", ".."].includes(segment)));
      value.name = name;
    },
    deleteObjects: (names) => names.forEach((name) => blobs.delete(name)),
    listObjects() {
      const names = [...blobs.keys()];
      return resource({ readStreamObjectNames: () => [names.splice(-2), names.length === 0] });
    },
  };
  const newOutgoingValue = () => {
    const chunks = [];
    let permitted = 0;
    const stream = {
      checkWrite: () => BigInt(permitted),
      blockingFlush: () => (permitted = 100_000),
      write(bytes) {
        assert.ok((permitted -= bytes.length) >= 0);
        chunks.push(bytes);
      },
    };
    return resource({ chunks, outgoingValueWriteBody: () => resource(stream) });
  };
  return {
    blobstore: {
      createContainer() {
        exists = true;
        return container;
      },
      getContainer() {
        if (!exists) throw witError("container not found");
        return container;
      },
    },
    listing: {
      namesAfter(_, after) {
        if (!isSorted) throw witError("a sorted listing needs blobs in the cluster's data store");
        assert.ok(after && Buffer.byteLength(after) <= 1024 && !after.includes("\0"));
        sorted ??= [...blobs.keys()].map((name) => Buffer.from(name)).sort(Buffer.compare);
        const start = Buffer.from(after);
        return sorted.filter((name) => name.compare(start) > 0).slice(0, 1000).map(String);
      },
    },
    types: {
      IncomingValue: { incomingValueConsumeSync: (value) => open.delete(value) && value.bytes },
      OutgoingValue: {
        newOutgoingValue,
        finish: (value) => open.delete(value) && blobs.set(value.name, Buffer.concat(value.chunks)),
      },
    },
  };
}
