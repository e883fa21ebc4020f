// What connect-redis, the session store of Express, asks for by way of node-redis, over RESP3; and what else sessions'
// programs do with it.
const { createClient } = require("redis");
const { RedisStore } = require("connect-redis");
const session = require("express-session");

const [host, port, password] = process.argv.slice(2);
const say = (...all) => console.log(JSON.stringify(all, (_, v) => (v instanceof Map ? [...v] : v)));

async function main() {
  const client = createClient({ socket: { host, port: Number(port) }, password: password || undefined, database: 5, RESP: 3, name: "shop" });
  client.on("error", (err) => say("error", err.message));
  await client.connect();
  await client.flushDb();

  const store = new RedisStore({ client, ttl: 86400, scanCount: 2 });
  const cookie = (maxAge) => Object.assign(new session.Cookie({ maxAge }), {});
  for (let i = 0; i < 7; i++) await store.set("s" + i, { cookie: cookie(60000), cart: { tea: i } });
  const got = await store.get("s3");
  say(got.cart, await store.get("none"), await store.length(), (await store.ids()).sort(), (await store.all()).map((s) => s.cart.tea).sort());
  await store.touch("s3", { cookie: cookie(900000) });
  say(Math.round((await client.ttl("sess:s3")) / 100), Math.round((await client.ttl("sess:s4")) / 10));
  await store.destroy("s3");
  say(await store.get("s3"), await store.length());
  await store.clear();
  say(await store.length());

  say(await client.set("k", "v", { condition: "NX", expiration: { type: "EX", value: 100 } }), await client.set("k", "w", { condition: "NX" }));
  say(await client.multi().incr("n").incrBy("n", 4).get("n").expire("n", 60).exec());
  say(await client.hSet("h", { a: "1", b: "2" }), await client.hGetAll("h"), await client.zAdd("z", [{ score: 1.5, value: "x" }]), await client.zScore("z", "x"));
  await client.watch("n");
  await client.incr("n");
  say(await client.multi().set("n", "0").exec().then(() => "done", (err) => err.constructor.name));
  say(await client.eval("return redis.call('GET', KEYS[1])", { keys: ["n"] }));
  say(await client.xAdd("x", "1-1", { f: "v" }), await client.xRange("x", "-", "+"));

  const sub = client.duplicate();
  await sub.connect();
  const heard = new Promise((done) => sub.subscribe("news", (text, channel) => done([channel, text])).then(() => client.publish("news", "hello")));
  say(await heard);
  say(await client.sendCommand(["NOSUCH", "x"]).catch((err) => err.message.slice(0, 30)));
  await sub.close();
  await client.close();
}
main().catch((err) => { console.error(err); process.exit(1); });
