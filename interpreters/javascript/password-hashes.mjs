// Makes the password hashes of packages call the host (src/crypto/packages.js). Interpreted, each takes about 15 seconds.
// They are found by their code, because a framework's build may have bundled and minified them already.

const HOST = 'globalThis[Symbol.for("naru.passwords")]';
const NAME = String.raw`[\w$]+`;

/** Matches the head of a function with `count` parameters, up to its brace, if `body` follows. */
const functionHead = (count, body) =>
  new RegExp(String.raw`function ${NAME}\((${Array(count).fill(NAME).join(", ")})\) \{(?=${body})`, "g");

const HASHES = [
  {
    name: "bcrypt",
    mark: "Illegal number of rounds (4-31)",
    head: functionHead(
      5,
      String.raw`(?:(?!function)[^}]){0,300}Illegal number of rounds \(4-31\)[^}]{0,150}\.bind\(this`,
    ),
    advice: "the package bcryptjs",
  },
  {
    name: "scrypt",
    mark: "blockMixCb",
    head: functionHead(
      3,
      String.raw`\s*(?:const|let|var) \{ N\b[^}]*blockSize32[^}]*blockMixCb[^}]*\} = ${NAME}\(\1\)`,
    ),
    advice: "scrypt of node:crypto",
  },
  // Lucia has a copy of its own.
  {
    name: "scrypt",
    mark: "Scrypt: N must be larger than 1",
    head: functionHead(3, String.raw`\s*(?:const|let|var) \{ N\b[^}]*\} = [^}]{0,400}Scrypt: N must be larger than 1`),
    advice: "scrypt of node:crypto",
  },
];

/** Returns esbuild's output with the calls. They are at the ends of lines, so its source map stays right. */
export function replacePasswordHashes(code) {
  for (const { name, mark, head, advice } of HASHES) {
    if (!code.includes(mark)) continue;
    const replaced = code.replace(head, `$& return ${HOST}.${name}($1);`);
    if (!replaced.includes(`${HOST}.${name}(`)) {
      console.error(
        `naru: warning: the bundle's ${name} is interpreted, and takes about 15 s a password: use ${advice}`,
      );
    }
    code = replaced;
  }
  return code;
}
