// Adds jobs while no worker runs, then checks that one worker gets them whole and in order. Arguments: host, port, number of jobs,
// bytes of each.
const assert = require('node:assert');
const { createHash } = require('node:crypto');
const { Queue, Worker } = require('bullmq');

const [host, ...numbers] = process.argv.slice(2);
const [port, jobs, bytes] = numbers.map(Number);
const connection = { host, port, maxRetriesPerRequest: null };
const OFFSETS = 1000003;
const pool = createHash('shake128', { outputLength: OFFSETS + bytes }).digest('base64');
const payload = (number) => pool.slice((number * 16411) % OFFSETS).slice(0, bytes);

async function timed(what, work) {
  const start = Date.now();
  await work();
  console.log(`${what}: ${Math.round((1000 * jobs) / (Date.now() - start))} jobs/s`);
}

async function fill(queue) {
  const job = (number) => ({ name: 'job', data: { number, payload: payload(number) }, opts: { removeOnComplete: true } });
  for (let first = 0; first < jobs; first += 100) {
    await queue.addBulk(Array.from({ length: Math.min(100, jobs - first) }, (_, at) => job(first + at)));
  }
}

function drain(resolve, reject) {
  let next = 0;
  const check = async ({ data }) => {
    assert.equal(data.number, next++);
    assert(data.payload === payload(data.number), `job ${data.number} has changed`);
  };
  new Worker('jobs', check, { connection })
    .on('error', reject)
    .on('failed', (_, error) => reject(error))
    .on('completed', ({ data }) => data.number === jobs - 1 && resolve());
}

async function main() {
  const queue = new Queue('jobs', { connection });
  await timed('fill', () => fill(queue));
  assert.equal(await queue.getWaitingCount(), jobs);
  await timed('drain', () => new Promise(drain));
  assert.equal(await queue.getJobCountByTypes('waiting', 'active', 'failed'), 0);
  process.exit(0);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
