// Drains the queue `jobs`, and prints how many seconds that took. Arguments: host, port, prefix.
const { Queue } = require('bullmq');

const [host, port, prefix] = process.argv.slice(2);

async function main() {
  const queue = new Queue('jobs', { connection: { host, port: Number(port) }, prefix });
  await queue.getWaitingCount();
  const start = performance.now();
  await queue.drain();
  console.log((performance.now() - start) / 1000);
  process.exit(0);
}

main().catch((error) => {
  console.error(error.message);
  process.exit(1);
});
