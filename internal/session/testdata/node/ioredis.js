// What programs do with ioredis: sessions, pipelines, transactions, scripts by their digests, locks, scans, messages.
const Redis = require("ioredis");

const [host, port, password] = process.argv.slice(2);
const say = (...all) => console.log(JSON.stringify(all));

async function main() {
  const options = { host, port: Number(port), password: password || undefined, db: 6, connectionName: "shop" };
  const r = new Redis(options);
  await r.flushdb();
  say(await r.setex("sess:1", 86400, '{"cart":{}}'), await r.get("sess:1"), await r.set("lock", "me", "PX", 30000, "NX"), await r.set("lock", "you", "PX", 30000, "NX"));
  say(await r.expire("sess:1", 60), await r.ttl("sess:1"), await r.persist("sess:1"), await r.ttl("sess:1"), await r.getex("sess:1", "EX", 50), await r.exists("sess:1", "none"));
  say(await r.pipeline().set("a", 1).incr("a").hset("h", "f", "v").hgetall("h").exec());
  say(await r.multi().set("b", 1).incr("b").get("b").exec());
  r.defineCommand("unlock", { numberOfKeys: 1, lua: 'if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) end return 0' });
  say(await r.unlock("lock", "you"), await r.unlock("lock", "me"), await r.unlock("lock", "me"));
  say(await r.getBuffer("sess:1").then((b) => b.toString("hex")), await r.sadd("set", "x", "y"), (await r.smembers("set")).sort());
  say(await r.zadd("z", 1, "one", 2.5, "two"), await r.zrangebyscore("z", 0, 3, "WITHSCORES"), await r.lpush("l", "a", "b"), await r.lrange("l", 0, -1));
  say(await r.xadd("x", "1-1", "f", "v"), await r.xread("COUNT", 2, "STREAMS", "x", "0"));
  const keys = [];
  for await (const some of r.scanStream({ match: "*", count: 2 })) keys.push(...some);
  say([...new Set(keys)].sort());
  const sub = new Redis(options);
  const heard = new Promise((done) => sub.on("pmessage", (pattern, channel, text) => done([pattern, channel, text])));
  await sub.psubscribe("n*");
  await r.publish("news", "hello");
  say(await heard, await sub.punsubscribe("n*"));
  say(await r.call("NOSUCH", "x").catch((err) => err.message.slice(0, 30)));
  sub.disconnect();
  await r.quit();
}
main().catch((err) => { console.error(err); process.exit(1); });
