// Starts one BullMQ worker on each port of this machine, and prints how many workers a queue on each port counts.
const { Queue, Worker } = require('bullmq');

const connections = process.argv.slice(2).map((port) => ({ host: '127.0.0.1', port: Number(port), maxRetriesPerRequest: null }));

async function main() {
  const workers = connections.map((connection) => new Worker('jobs', async () => {}, { connection }));
  await Promise.all(workers.map((worker) => worker.waitUntilReady()));
  const queues = connections.map((connection) => new Queue('jobs', { connection }));
  const counts = await Promise.all(queues.map((queue) => queue.getWorkersCount()));
  console.log(counts.join(' '));
  await Promise.all([...workers, ...queues].map((each) => each.close()));
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
