// Runs in workerd, between its D1 binding and the sidecar.
//
// D1 has one connection, so `last_insert_rowid()` knows the inserts of earlier calls. The sidecar has several instances, so that
// value is kept here.

/** Also in d1-protocol.js. A module of an extension cannot import a file. */
const ROW_ID_HEADER = "naru-last-row-id";

/**
 * @param {{ sidecar: { fetch: (url: string, init: { headers: Headers }) => Promise<Response> } }} bindings
 * @returns {object} The same `Fetcher`, since the D1 binding accepts no other class.
 */
export default function createFetcher({ sidecar }) {
  const send = sidecar.fetch.bind(sidecar);
  let lastRowId = "0";
  sidecar.fetch = async (url, init) => {
    init.headers.set(ROW_ID_HEADER, lastRowId);
    const response = await send(url, init);
    lastRowId = response.headers.get(ROW_ID_HEADER) ?? lastRowId;
    return response;
  };
  return sidecar;
}
