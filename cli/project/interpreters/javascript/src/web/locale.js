// The methods of built-in types that depend on a locale. QuickJS ignores their arguments, which gives wrong results.
// These implement the defaults of en-US in UTC, and throw for all else.

import { unsupported } from "../unsupported.js";

const ENGLISH = [undefined, "en", "en-US"];

function requireDefaults(method, locales, options) {
  const [locale] = [locales].flat();
  if (!ENGLISH.includes(locale)) throw unsupported(`${method} for the locale "${locale}"`);
  for (const [name, value] of Object.entries(options ?? {})) {
    const isDefault = value === undefined || (name === "timeZone" && value === "UTC");
    if (!isDefault) throw unsupported(`${method} with the option ${name}`);
  }
}

function define(type, method, implementation, argumentCount = 0) {
  type.prototype[method] = function (...args) {
    requireDefaults(`${type.name}.prototype.${method}`, args[argumentCount], args[argumentCount + 1]);
    return implementation(this, args[0]);
  };
}

const group = (digits) => digits.replace(/\B(?=(\d{3})+$)/g, ",");

/** Rounds the shortest decimal form to three digits, as ICU does. `toFixed` rounds the binary value instead. */
function formatNumber(number) {
  if (Number.isNaN(number)) return "NaN";
  if (number < 0 || Object.is(number, -0)) return `-${formatNumber(-number)}`;
  if (number === Infinity) return "∞";
  const [mantissa, exponent] = number.toExponential().split("e");
  const digits = mantissa.replace(".", "");
  const shift = Number(exponent) - digits.length + 5;
  const scale = 10n ** BigInt(Math.abs(shift));
  const thousandths = ((shift < 0 ? BigInt(digits) / scale : BigInt(digits) * scale) + 5n) / 10n;
  const fraction = `.${String(thousandths % 1000n).padStart(3, "0")}`.replace(/\.?0*$/, "");
  return group(String(thousandths / 1000n)) + fraction;
}

define(Number, "toLocaleString", (number) => formatNumber(Number(number)));
define(BigInt, "toLocaleString", (number) => group(String(number)));

const pad = (number) => String(number).padStart(2, "0");
const formatDate = (date) => `${date.getUTCMonth() + 1}/${date.getUTCDate()}/${date.getUTCFullYear()}`;

function formatTime(date) {
  const hours = date.getUTCHours();
  return `${hours % 12 || 12}:${pad(date.getUTCMinutes())}:${pad(date.getUTCSeconds())} ${hours < 12 ? "AM" : "PM"}`;
}

const ifValid = (format) => (date) => (Number.isNaN(date.getTime()) ? "Invalid Date" : format(date));
const formatBoth = (date) => `${formatDate(date)}, ${formatTime(date)}`;

define(Date, "toLocaleDateString", ifValid(formatDate));
define(Date, "toLocaleTimeString", ifValid(formatTime));
define(Date, "toLocaleString", ifValid(formatBoth));

for (const type of [Array, Object.getPrototypeOf(Uint8Array)]) {
  type.prototype.toLocaleString = function (...args) {
    return Array.from(this, (item) => item?.toLocaleString(...args) ?? "").join(",");
  };
}

// The root collation of Unicode (https://unicode.org/reports/tr10), for ASCII and the usual accents.
const BASE_ORDER = "\t\n\v\f\r _-,;:!?.'\"()[]{}@*/\\&#%`^+<=>|~$0123456789abcdefghijklmnopqrstuvwxyz";
const ACCENT_ORDER = "\u0301\u0300\u0306\u0302\u030c\u030a\u0308\u030b\u0303\u0307\u0327\u0328\u0304";

/** A string whose order is that of the letters, then of their accents, then of their case. */
function sortKey(text) {
  let [bases, accents, cases] = ["", "", ""];
  for (const character of text.normalize("NFD")) {
    const lower = character.toLowerCase();
    const [base, accent] = [BASE_ORDER.indexOf(lower), ACCENT_ORDER.indexOf(lower)];
    if (base < 0 && accent < 0) {
      throw unsupported(
        `String.prototype.localeCompare for U+${character.codePointAt(0).toString(16).padStart(4, "0")}`,
      );
    }
    if (base >= 0) bases += String.fromCharCode(base + 1);
    accents += String.fromCharCode(accent + 2);
    cases += lower === character ? "a" : "b";
  }
  return `${bases}\0${accents}\0${cases}`;
}

function compare(left, right) {
  const [a, b] = [sortKey(String(left)), sortKey(String(right))];
  return Number(a > b) - Number(a < b);
}

define(String, "localeCompare", compare, 1);

// Only these languages have their own rules for case.
const SPECIAL_CASING = /^(?:az|el|hy|lt|tr)\b/i;

for (const method of ["toLocaleLowerCase", "toLocaleUpperCase"]) {
  const convert = String.prototype[method.replace("Locale", "")];
  String.prototype[method] = function (locales) {
    if (SPECIAL_CASING.test(locales)) throw unsupported(`String.prototype.${method} for the locale "${locales}"`);
    return convert.call(this);
  };
}
