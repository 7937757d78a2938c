// Replaces lone surrogates in the arguments of the host's functions with U+FFFD, as web APIs do. A string of WIT is
// Unicode, and the engine traps on any other. build.mjs passes each imported interface through here.

const { getPrototypeOf } = Object;
const { isArray } = Array;

/** Returns `value` itself, or a copy if a string in its lists, records and variants had to change. */
function wellFormed(value) {
  if (typeof value === "string") return value.isWellFormed() ? value : value.toWellFormed();
  if (typeof value !== "object" || value === null) return value;
  const isList = isArray(value);
  if (!isList && getPrototypeOf(value) !== Object.prototype) return value;
  const keys = isList ? undefined : Object.keys(value);
  let result = value;
  for (let index = (keys ?? value).length; index-- > 0;) {
    const key = isList ? index : keys[index];
    const member = wellFormed(value[key]);
    if (member === value[key]) continue;
    if (result === value) result = isList ? value.slice() : { ...value };
    result[key] = member;
  }
  return result;
}

const guardFunction = (call) =>
  function (...args) {
    for (let index = 0; index < args.length; index++) args[index] = wellFormed(args[index]);
    return call.apply(this, args);
  };

/** The host's resources have the class's own prototype, so that is changed in place. */
function guardClass(type) {
  for (const owner of [type, type.prototype]) Object.assign(owner, guardStrings(owner));
  const guarded = function (...args) {
    return new type(...wellFormed(args));
  };
  return Object.assign(guarded, type, { prototype: type.prototype });
}

/** Returns the functions and classes of an interface, or the methods of a class. */
export function guardStrings(members) {
  const guarded = {};
  for (const [name, member] of Object.entries(members)) {
    if (typeof member !== "function" || name === "constructor") continue;
    guarded[name] = /^[A-Z]/.test(name) ? guardClass(member) : guardFunction(member);
  }
  return guarded;
}
