// Headers between workerd and the sidecar. The two read bytes outside ASCII differently, so these have none.

/** The header with the name of the binding that a request to the sidecar is for. */
export const BINDING_HEADER = "naru-binding";
/** The header with the URL that workerd has requested. A key such as `.naru` cannot be the path of a request to the sidecar. */
export const URL_HEADER = "naru-url";
/** The header with the reason for an error, which becomes the text of the status. */
export const REASON_HEADER = "naru-reason";
/** The sidecar's token replaces the first, and its interpreter removes the second. So a call of another member renames them. */
export const RELAYED_HEADERS = ["authorization", "naru-service-binding"];
export const RELAYED_PREFIX = "naru-relayed-";
/** The path of a request that the sidecar passes from workerd to another member, or back. */
export const RELAY_PATH = "/relay";
export const R2_ERROR_HEADER = "cf-r2-error";
/** Whether the handler has thrown. The node reads it in the response to a version's first request. */
export const FAILED_HEADER = "naru-guest-failed";
export const FIRST_REQUEST_AGENT = "kube-probe/naru-first-request";

/**
 * Escapes the characters that are not printable ASCII. JSON keeps its meaning.
 * @param {string} text
 * @returns {string}
 */
export function toAscii(text) {
  return text.replace(/[^ -~]/g, (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

/**
 * The value of `R2_ERROR_HEADER`.
 * @param {string} message
 * @param {number} code By default, that of an internal error.
 * @returns {string}
 */
export function toR2Error(message, code = 10001) {
  return toAscii(JSON.stringify({ version: 1, v4code: code, message }));
}

/**
 * @param {unknown} error
 * @returns {string}
 */
export function messageOf(error) {
  return error instanceof Error ? error.message : `${error}`;
}
