// `structuredClone`.

import { deserialize, serialize } from "@ungap/structured-clone";
import { unsupported } from "../unsupported.js";

export function structuredClone(value, options) {
  if (options?.transfer?.length > 0) throw unsupported("the option transfer of structuredClone");
  try {
    return deserialize(serialize(value));
  } catch (error) {
    throw new DOMException(error.message, "DataCloneError");
  }
}
