// A server for a Linux container. It does what no Worker can. The test copies the package `ws` beside it.

const { createServer } = require("node:http");
const { WebSocketServer } = require("./ws");

const commands = {
  close: (socket) => socket.close(4000, "안녕"),
  die: (socket) => socket.terminate(),
  fragments(socket) {
    socket.send("one ", { fin: false });
    socket.ping("between");
    socket.once("pong", (data) => socket.send(`${data} two`));
  },
};

const server = createServer((_, response) => response.end("plain")).listen(process.env.PORT, () => console.log("listening"));
const verifyClient = ({ req }, done) => done(!req.url.startsWith("/refuse"), 401, "who are you?");
new WebSocketServer({ server, verifyClient, perMessageDeflate: true }).on("connection", (socket) => {
  socket.on("message", (data, binary) => (commands[data.length < 10 && data] ?? (() => socket.send(data, { binary })))(socket));
});
