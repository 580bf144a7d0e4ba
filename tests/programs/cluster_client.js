// The cluster clients of ioredis and node-redis with default settings. See `Programs` in test_cluster_port.py for the arguments and
// the output.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");

const [library, mode, address] = process.argv.slice(2);
const keys = Array.from({ length: 50 }, (_, number) => `key:${number}`).sort();
const SCRIPT = "return redis.call('GET', KEYS[1])";
const LIBRARY = "#!lua name=lib\nredis.register_function('get', function(keys) return redis.call('GET', keys[1]) end)";

// ioredis leaves it to the application to send a command to all primaries.
async function checkIoredis(client) {
  const onAll = (run) => Promise.all(client.nodes("master").map(run));
  const size = async () => (await onAll((node) => node.dbsize())).reduce((sum, count) => sum + count);
  assert.equal(await size(), keys.length);
  assert.deepEqual((await onAll((node) => node.scanStream({ count: 3 }).toArray())).flat(2).sort(), keys);
  assert.deepEqual(await client.multi().incr("{n}a").incrby("{n}b", 2).exec(), [[null, 1], [null, 2]]);

  client.defineCommand("read", { numberOfKeys: 1, lua: SCRIPT });
  await onAll((node) => node.function("LOAD", LIBRARY));
  for (const key of keys.slice(0, 10)) {
    assert.deepEqual([await client.read(key), await client.fcall("get", 1, key)], [key, key]);
  }
  await onAll((node) => node.function("DELETE", "lib"));

  const subscriber = client.duplicate([], { shardedSubscribers: true });
  await new Promise((resolve) => subscriber.once("subscribersReady", resolve));
  const received = new Promise((resolve) => subscriber.once("smessage", (_, text) => resolve(text)));
  await subscriber.ssubscribe("news");
  assert.equal(await client.spublish("news", "text"), 1);
  assert.equal(await received, "text");
  await onAll((node) => node.flushall());
  assert.equal(await size(), 0);
}

async function checkNodeRedis(client) {
  assert.deepEqual(await client.mGet(keys), keys);
  assert.equal(await client.dbSize(), keys.length);
  assert.deepEqual((await client.keys("*")).sort(), keys);
  const scanned = [];
  for await (const page of client.scanIterator({ COUNT: 3 })) scanned.push(...page);
  assert.deepEqual(scanned.sort(), keys);
  assert.deepEqual(await client.multi().incr("{n}a").incrBy("{n}b", 2).exec(), [1, 2]);

  const digest = await client.scriptLoad(SCRIPT);
  await client.functionLoad(LIBRARY);
  for (const key of keys.slice(0, 10)) {
    assert.deepEqual([await client.evalSha(digest, { keys: [key] }), await client.fCall("get", { keys: [key] })], [key, key]);
  }
  await client.functionDelete("lib");

  let deliver;
  const received = new Promise((resolve) => (deliver = resolve));
  await client.sSubscribe("news", deliver);
  assert.equal(await client.sPublish("news", "text"), 1);
  assert.equal(await received, "text");
  await client.flushAll();
  assert.equal(await client.dbSize(), 0);
}

async function main() {
  const url = `redis://${address}`;
  const isNodeRedis = library === "node-redis";
  const client = isNodeRedis ? require("redis").createCluster({ rootNodes: [{ url }] }) : new (require(library).Cluster)([url]);
  client.on("error", (error) => console.error(error.message));
  if (isNodeRedis) await client.connect();
  if (mode === "check") {
    await Promise.all(keys.map((key) => client.set(key, key)));
    await (isNodeRedis ? checkNodeRedis : checkIoredis)(client);
    process.exit(0);
  }
  for (let number = 0; ; number++) {
    await client.set(`${library}:${number}`, String(number)).then(
      () => console.log(`ok ${number}`),
      (error) => console.log(`error ${number} ${error.message}`),
    );
    await sleep(20);
  }
}
main();
