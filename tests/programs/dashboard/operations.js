// Scenarios that operate a cluster.
const assert = require('node:assert/strict');
const { click, confirm, go, logIn, nodes, password, row, see } = require('./harness');

async function operations(page, redis) {
  const status = async () => JSON.parse(await redis.call('PICCOLO', 'STATUS'));
  const [own, ...others] = nodes;
  await logIn('default', password);
  await see('Healthy');

  // Drained, the node that serves the page does not lead, so the leader can be killed.
  await click('Drain', row('this node'));
  await see(`Drain ${own.name}?`);
  assert.ok((await status()).nodes.every((node) => node.state === 'member'));
  await confirm('Drain');
  await see('draining', row('this node'));

  await go('Shards');
  await page.getByRole('cell', { name: new RegExp(`^(${others[0].name}|${others[1].name})$`) }).waitFor();
  await click('Transfer leader');
  const offered = await page.getByRole('option').allTextContents();
  const leader = others.find(({ name }) => offered.includes(name));
  await page.getByRole('combobox').selectOption({ label: leader.name });
  await confirm('Transfer');
  await go('Overview');
  await see(`Shard 0 is led by ${leader.name}`);

  process.kill(leader.pid, 'SIGKILL');
  await see(`Node ${leader.name} is down`);
  await see('Degraded');
  await page.locator('.replicas .badge', { hasText: 'leader', hasNotText: leader.name }).waitFor();
  await click('Undrain');
  await confirm('Undrain');
  await see('live', row('this node'));
}

async function resize(page, redis) {
  await logIn('default', password);
  await see('piccolo shard resize 2');
  await go('Shards');
  await see('0–16383');
  // The new shard belongs on the empty node, which cannot create it while it is stopped.
  const status = JSON.parse(await redis.call('PICCOLO', 'STATUS'));
  assert.equal(status.shards[0].leader_name, nodes[0].name);
  process.kill(nodes[1].pid, 'SIGSTOP');
  await redis.call('PICCOLO', 'SHARD', 'RESIZE', 2);
  await see('Waiting: shard 1 has no leader');
  process.kill(nodes[1].pid, 'SIGCONT');
  await see('8192–16383');
}

module.exports = { operations, resize };
