// Runs BullMQ jobs and prints their results. Each part connects to another of $STORES.
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const Redis = require("ioredis");

const urls = process.env.STORES.split(" ");
const at = (i) => ({ connection: new Redis(urls[i], { maxRetriesPerRequest: null }) });
const show = (what, value) => console.log(what, JSON.stringify(value));
const order = [];

async function work(job) {
  order.push(job.name);
  if (job.attemptsMade < job.data.failures) throw new Error("attempt " + job.attemptsMade);
  await job.updateProgress({ done: 0.5 });
  await job.log("ran");
  return job.name === "parent" ? Object.values(await job.getChildrenValues()).sort() : job.data;
}

(async () => {
  const queue = new Queue("q", at(0));
  const events = new QueueEvents("q", { ...at(1), lastEventId: "0" });
  const result = async (job) => (await job).waitUntilFinished(events).catch((e) => e.message);
  const all = (jobs) => Promise.all(jobs.map(result));
  queue.setMaxListeners(0);

  const options = { low: { priority: 9 }, high: { priority: 1 }, plain: {}, lifo: { lifo: true }, once: { deduplication: { id: "d" } } };
  const early = await queue.addBulk(Object.entries(options).map(([name, opts]) => ({ name, opts, data: { text: "é/😀\n" } })));
  show("duplicate", (await queue.add("once", {}, options.once)).id);
  show("states", await Promise.all(early.map((job) => job.getState())));
  const workers = [new Worker("q", work, at(2))];
  show("results", await all(early));
  show("order", order);
  show("logs", await queue.getJobLogs(early[0].id));

  workers.push(new Worker("q", work, { ...at(1), concurrency: 4, limiter: { max: 20, duration: 50 } }));
  while ((await queue.getWorkersCount()) < 2);
  show("delayed", await result(queue.add("later", 1, { delay: 50 })));
  show("retried", await result(queue.add("flaky", { failures: 2 }, { attempts: 3, backoff: { type: "exponential", delay: 10 } })));
  show("failed", await result(queue.add("broken", { failures: 9 }, { attempts: 2 })));
  const children = [1, 2].map((data) => ({ name: "child", queueName: "q", data }));
  show("flow", await result((await new FlowProducer(at(0)).add({ name: "parent", queueName: "q", data: {}, children })).job));

  await queue.pause();
  const bulk = await queue.addBulk(Array.from({ length: 100 }, (_, data) => ({ name: "bulk", data })));
  await queue.resume();
  show("bulk", [(await all(bulk)).reduce((a, b) => a + b), order.filter((name) => name === "bulk").length]);
  await queue.upsertJobScheduler("tick", { every: 50, limit: 3 });
  while (order.filter((name) => name === "tick").length < 3) await queue.count();
  await Promise.all(workers.map((worker) => worker.close()));
  show("counts", await queue.getJobCounts());
  show("cleaned", (await queue.clean(0, 10)).length);
  await queue.obliterate();
  const { connection } = at(2);
  while (await connection.exists("bull:q:limiter")); // obliterate lets it expire
  show("left", await connection.keys("*"));
  process.exit();
})();
