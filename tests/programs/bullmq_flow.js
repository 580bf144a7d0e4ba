// Adds a flow with many children to a queue, then other jobs, and removes the flow: one script, with an LREM for each child.
// Arguments: host, port, number of other jobs, number of children. Prints how many jobs wait before and after.
const { FlowProducer, Queue } = require('bullmq');

const [host, port, jobs, children] = process.argv.slice(2);
const connection = { host, port: Number(port) };
const many = (length, job) => Array.from({ length }, () => ({ ...job }));

async function main() {
  const queue = new Queue('jobs', { connection });
  const flow = await new FlowProducer({ connection }).add({
    name: 'parent',
    queueName: 'parents',
    children: many(children, { name: 'child', queueName: 'jobs' }),
  });
  for (let added = 0; added < jobs; added += 200) await queue.addBulk(many(200, { name: 'job', data: {} }));
  console.log(await queue.getWaitingCount());
  await flow.job.remove();
  console.log(await queue.getWaitingCount());
  process.exit(0);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
