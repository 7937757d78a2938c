// Rewrites the bundle that is named as the argument, so that each `await` calls `then`. `AsyncLocalStorage` needs that.

import { readFileSync, writeFileSync } from "node:fs";
import { transform } from "esbuild";

const path = process.argv[2];
const MARK = 'globalThis[Symbol.for("naru.rewritten")]';

// esbuild cannot rewrite an `await` at the top level.
const source = readFileSync(path, "utf8").replace(/^#!/, "//");
const wrapped = `${MARK} = {}; ${MARK}.loading = (async () => {${source}\n})();`;
const { code } = await transform(wrapped, { supported: { "async-await": false } });
writeFileSync(path, `${code}await ${MARK}.loading;\n`);
