// Stands before the servers in ../../javascript and ../../server. The parameter `mode` says what it does with their sockets.

const HANDSHAKE = { upgrade: "websocket", "sec-websocket-protocol": "one, two" };

const next = (socket, type) => new Promise((resolve) => socket.addEventListener(type, resolve, { once: true }));

function relay(from, to) {
  from.binaryType = "arraybuffer";
  from.accept({ allowHalfOpen: true });
  from.onmessage = ({ data }) => to.readyState === WebSocket.CLOSED || to.send(data);
  from.onclose = ({ code, reason }) => (code === 1005 ? to.close() : to.close(code === 1006 ? 4006 : code, reason));
}

const modes = {
  pass: (request, env) => env.BACK.fetch(request),

  async copy(request, env) {
    await scheduler.wait(1);
    const response = await env.BACK.fetch(request);
    const copy = new Response(response.body, response);
    copy.headers.append("set-cookie", "front=1");
    return copy;
  },

  async relay(request, env) {
    const response = await env.BACK.fetch(request);
    if (!response.webSocket) return response;
    const [client, server] = Object.values(new WebSocketPair());
    relay(response.webSocket, server);
    relay(server, response.webSocket);
    return new Response(null, { status: 101, webSocket: client, headers: response.headers });
  },

  /** Sends each parameter `send` without a client's socket, and responds with all that it has seen until the close. */
  async use(request, env) {
    const response = await env.BACK.fetch(request.url, { headers: HANDSHAKE });
    const { status, statusText, body, headers, webSocket: socket } = response;
    if (!socket) return Response.json([status, socket, await response.text()]);
    const seen = [status, statusText, body, headers.get("sec-websocket-protocol"), socket.protocol, socket.url, socket.readyState];
    socket.accept();
    socket.onmessage = ({ data }) => seen.push(data.size ?? data);
    for (const text of new URL(request.url).searchParams.getAll("send")) socket.send(text);
    const { code, reason, wasClean } = await next(socket, "close");
    return Response.json([...seen, code, reason, wasClean]);
  },

  /** Leaves a socket open, and closes that of its client. */
  async forget(request, env) {
    const { webSocket: socket } = await env.BACK.fetch(request);
    socket.accept();
    await next(socket, "message");
    socket.send("last");
    await next(socket, "message");
    const [client, server] = Object.values(new WebSocketPair());
    server.accept();
    server.close(1000);
    return new Response(null, { status: 101, webSocket: client });
  },
};

export default { fetch: (request, env) => modes[new URL(request.url).searchParams.get("mode") ?? "pass"](request, env) };
