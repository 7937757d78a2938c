// Probes of the bytes that a client sends and receives. Each gets a function that sends a request to src/routes.js.

export const wireProbes = {
  async echo(send) {
    const content = "é0123456".repeat(100_000);
    const { headers, body } = await send("/echo", { method: "POST", body: content });
    return [headers["set-cookie"], String(body) === content];
  },
};
