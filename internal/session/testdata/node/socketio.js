// Runs a socket.io server with two clients on each of $STORES, and prints what each server sees.
const { once } = require("node:events");
const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io: connect } = require("socket.io-client");

async function start(url, adapter) {
  const [pub, sub] = await Promise.all([0, 1].map(() => createClient({ url }).connect()));
  const http = require("node:http").createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const io = new Server(http, { adapter: adapter(pub, sub) });
  io.on("hello", (reply) => reply("hi"));
  const clients = [0, 1].map(() => connect(`ws://127.0.0.1:${http.address().port}`, { forceNew: true, transports: ["websocket"] }));
  await Promise.all(clients.map((c) => once(c.on("double", (n, reply) => reply(2 * n)), "connect")));
  await sub.ping(); // its subscriptions are confirmed
  return { io, sub };
}

(async () => {
  for (const adapter of [createAdapter, createShardedAdapter]) {
    const servers = await Promise.all(process.env.STORES.split(" ").map((url) => start(url, adapter)));
    for (const { io } of servers) {
      console.log((await io.fetchSockets()).length, "sockets", await io.of("/").adapter.serverCount(), "servers");
      console.log(await io.timeout(60000).emitWithAck("double", 21), await io.serverSideEmitWithAck("hello"));
    }
    servers[2].sub.destroy();
    while ((await servers[0].io.of("/").adapter.serverCount()) > 2);
    console.log((await servers[0].io.fetchSockets()).length, "sockets without the third server");
  }
  process.exit();
})();
