// A game server that uses the official Agones SDK. Tests call the SDK through its WebSocket. Each datagram scores a point, which
// it saves as an owned session.
const AgonesSDK = require("@google-cloud/agones-sdk");
const { WebSocketServer } = require("ws");
const dgram = require("node:dgram");

const { HOLDFAST_SESSIONS_URL, HOLDFAST_SESSIONS_TOKEN, HOLDFAST_SERVER_ID } = process.env;

async function session(method, verb, headers, body) {
  const response = await fetch(`${HOLDFAST_SESSIONS_URL}/v1/sessions/${HOLDFAST_SERVER_ID}${verb}`, {
    method, body, headers: { Authorization: `Bearer ${HOLDFAST_SESSIONS_TOKEN}`, ...headers },
  });
  if (!response.ok) throw new Error(`${response.status} ${await response.text()}`);
  return response;
}

async function main() {
  const sdk = new AgonesSDK();
  await sdk.connect();
  const pings = setInterval(() => sdk.health(), 500); // throws if the stream breaks
  const states = [];
  sdk.watchGameServer(({ status }) => status.state !== states.at(-1) && states.push(status.state));

  let score, epoch;
  const udp = dgram.createSocket("udp4").on("message", async (message, from) => {
    try {
      if (epoch === undefined) {
        const claim = await session("POST", "/claim");
        [score, epoch] = [Number(await claim.text()), claim.headers.get("Holdfast-Epoch")];
      }
      if (String(message) === "score") await session("PUT", "", { "Holdfast-Epoch": epoch }, String(++score));
      udp.send(String(score), from.port, from.address);
    } catch (error) {
      console.error(error);
    }
  });
  udp.bind(7654);

  const own = { states: () => states, hang: () => clearInterval(pings) };
  new WebSocketServer({ port: 8080 }).on("connection", (socket, request) => {
    own.path = () => request.url;
    socket.on("message", async (text) => {
      const [name, ...args] = JSON.parse(text);
      const target = [own, sdk, sdk.beta].find((t) => name in t);
      try {
        socket.send(JSON.stringify((await target[name](...args)) ?? {}));
      } catch (error) {
        socket.send(error.message);
      }
    });
  });
  await sdk.ready();
}

process.on("SIGTERM", () => process.exit(0));
main();
