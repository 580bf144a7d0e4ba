// A BullMQ worker that marks each job in the set `done`. It adds one job for each line of its input, and prints `ok` or the error.
// PICCOLO_URL names a node.
const readline = require('node:readline');
const { Queue, Worker } = require('bullmq');
const Redis = require('ioredis');

const connection = new Redis(process.env.PICCOLO_URL, { maxRetriesPerRequest: null });
const marks = connection.duplicate();
const queue = new Queue('jobs', { connection });
const worker = new Worker('jobs', (job) => marks.sadd('done', job.data.line), { connection, concurrency: 2 });
for (const each of [queue, worker]) each.on('error', (error) => console.error(error));

async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    console.log(await queue.add('job', { line }).then(() => 'ok', (error) => error.message));
  }
  process.exit(0);
}

main();
