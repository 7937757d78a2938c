// The standard transform streams, for text and for compression.

import { Deflate, Gzip, Zlib } from "fflate";
import { TransformStream } from "web-streams-polyfill";
import { encodeUtf8, view } from "../bytes.js";
import { Decompressor, WINDOW_BITS } from "../decompress.js";
import { unsupported } from "../unsupported.js";
import { TextDecoder } from "./encoding.js";

const enqueue = (controller, chunk) => void (chunk.length > 0 && controller.enqueue(chunk));

export class TextEncoderStream extends TransformStream {
  encoding = "utf-8";

  constructor() {
    // The first half of a surrogate pair waits for the next chunk.
    let rest = "";
    super({
      transform(chunk, controller) {
        const text = rest + chunk;
        rest = /[\ud800-\udbff]/.test(text.slice(-1)) ? text.slice(-1) : "";
        enqueue(controller, encodeUtf8(text.slice(0, text.length - rest.length)));
      },
      flush: (controller) => enqueue(controller, encodeUtf8(rest)),
    });
  }
}

export class TextDecoderStream extends TransformStream {
  constructor(label, options) {
    const decoder = new TextDecoder(label, options);
    super({
      transform: (chunk, controller) => enqueue(controller, decoder.decode(chunk, { stream: true })),
      flush: (controller) => enqueue(controller, decoder.decode()),
    });
    Object.assign(this, { encoding: decoder.encoding, fatal: decoder.fatal, ignoreBOM: decoder.ignoreBOM });
  }
}

const COMPRESSORS = { gzip: Gzip, deflate: Zlib, "deflate-raw": Deflate };

function checkFormat(format) {
  if (!Object.hasOwn(COMPRESSORS, format)) throw unsupported(`the compression format "${format}"`);
}

export class CompressionStream extends TransformStream {
  constructor(format) {
    checkFormat(format);
    const codec = new COMPRESSORS[format]();
    super({
      start: (controller) => void (codec.ondata = (chunk) => enqueue(controller, chunk.slice())),
      transform: (chunk) => codec.push(view(chunk)),
      flush: () => codec.push(new Uint8Array(), true),
    });
  }
}

export class DecompressionStream extends TransformStream {
  constructor(format) {
    checkFormat(format);
    let codec;
    super({
      start(controller) {
        codec = new Decompressor(WINDOW_BITS[format], (chunk) => enqueue(controller, chunk.slice()));
      },
      transform: (chunk) => codec.push(view(chunk)),
      flush: () => codec.finish(),
    });
  }
}
