// Adds jobs to a queue while a worker completes them, and prints the jobs per second. Arguments: host, port, prefix, number of jobs.
const { Queue, Worker } = require('bullmq');

const [host, port, prefix, jobs] = process.argv.slice(2);
const CONCURRENCY = 10;

async function main() {
  const options = { connection: { host, port: Number(port), maxRetriesPerRequest: null }, prefix };
  const queue = new Queue('jobs', options);
  const worker = new Worker('jobs', async () => {}, { ...options, concurrency: CONCURRENCY });
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);

  let [added, completed] = [0, 0];
  const finished = new Promise((resolve, reject) => {
    worker.on('completed', () => ++completed === Number(jobs) && resolve());
    worker.on('error', reject);
  });
  const produce = async () => {
    while (added < jobs) await queue.add('job', { number: added++ });
  };
  const start = performance.now();
  await Promise.all([finished, ...Array.from({ length: CONCURRENCY }, produce)]);
  console.log((jobs * 1000) / (performance.now() - start));
  process.exit(0);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
