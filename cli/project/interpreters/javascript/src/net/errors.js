// The errors of connections, with the `code` that Node.js gives them.

export const codedError = (code, message, Class = Error) => Object.assign(new Class(message), { code });

/** Turns an error of `naru:net` into one that names the server. Any other error stays as it is. */
export function fromHost(error, server) {
  const { code, message } = error?.payload ?? {};
  return code ? codedError(code, `the connection to ${server} failed: ${message}`) : error;
}
