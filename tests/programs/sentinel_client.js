// ioredis in Sentinel mode. See `SentinelPrograms` in test_sentinel_clients.py.
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require(process.argv[2]);

const sentinels = process.env.SENTINELS.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const redis = new Redis({ sentinels, name: "mymaster", password: process.env.PASSWORD });
redis.on("error", (error) => console.error(error.message));

let next = 0;
async function produce(pause) {
  for (;;) {
    const number = next++;
    await redis.rpush("numbers", number).then(
      () => console.log(`ok ${number}`),
      (error) => console.log(`error ${number} ${error.message}`),
    );
    await sleep(pause);
  }
}
// Several commands are in flight on the one connection.
[10, 30, 70].forEach(produce);
