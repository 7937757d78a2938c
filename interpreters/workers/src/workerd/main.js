// The entry of the application's bundle for workerd, which needs its classes, too.

// This comes first, since it defines `addEventListener` for an entry without a default export.
export { default } from "naru:handlers";
export * from "naru:application";
export { pending as __naruPending } from "./pending.js";
