// Scenarios that operate a cluster.
const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const fs = require('node:fs');
const { click, confirm, exact, expectedErrors, go, logIn, nodes, password, row, see } = require('./harness');

const facts = JSON.parse(process.env.FACTS);
const SCREENS = [{ width: 390, height: 664 }, { width: 1440, height: 800 }, { width: 1280, height: 720 }];

const gone = (page, text) => page.getByText(text).waitFor({ state: 'detached' });
const chart = (page, name) => page.locator('.card', { has: page.getByRole('img', { name, ...exact }) });
const legend = (page, name) => chart(page, name).locator('.legend b').allTextContents();

async function assertWithin({ width, height = Infinity }, locator) {
  await locator.first().waitFor();
  for (const each of await locator.all()) {
    const box = await each.boundingBox();
    const isWithin = box.x >= 0 && box.y >= 0 && box.x + box.width <= width && box.y + box.height <= height;
    assert.ok(isWithin, `${each} is at ${JSON.stringify(box)} on a screen of width ${width}`);
  }
}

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
  await page.locator('.replicas .accent', { hasNotText: own.name }).waitFor();
  await click('Transfer leader');
  const offered = await page.getByRole('option').allTextContents();
  const leader = others.find(({ name }) => offered.includes(name));
  await page.getByRole('combobox').selectOption({ label: leader.name });
  await confirm('Transfer');
  await go('Overview');
  await see(`${leader.name} was elected leader of shard 0`);

  process.kill(leader.pid, 'SIGKILL');
  await see(`${leader.name} has been down since`);
  await see('Degraded');
  await page.locator('.placement li', { hasNotText: leader.name }).getByTitle('Shard 0: leader').waitFor();
  await click('Undrain');
  await confirm('Undrain');
  await see('live', row('this node'));
}

async function resize(page, redis) {
  await logIn('default', password);
  await see('piccolo shard resize 2');
  await go('Shards');
  await see('0–16383');
  await go('Overview');
  // The new shard belongs on the empty node, which cannot create it while it is stopped.
  const status = JSON.parse(await redis.call('PICCOLO', 'STATUS'));
  assert.equal(status.shards[0].leader_name, nodes[0].name);
  process.kill(nodes[1].pid, 'SIGSTOP');
  await redis.call('PICCOLO', 'SHARD', 'RESIZE', 2);
  await see('Waiting: shard 1 has no leader');
  await see(`${nodes[1].name} has been down since`);
  assert.equal(await page.getByText('piccolo recover').count(), 0);
  process.kill(nodes[1].pid, 'SIGCONT');
  await go('Shards');
  await see('8192–16383');
}

async function outage(page) {
  await logIn('default', password);
  await see('Degraded');
  const list = facts.shards.join(', ').replace('0, 1, 2', '0–2').replace('1, 2, 3', '1–3');
  const title = page.getByRole('heading', { name: 'n4 has been down since' });
  const times = [];
  for (let time = facts.killed - 1000; time < facts.noticed + 1000; time += 1000) times.push(new Date(time).toLocaleTimeString('en-GB'));
  for (const screen of SCREENS) {
    await page.setViewportSize(screen);
    await page.reload();
    // No node has all shards, so this is more than its own keys.
    await see(/^1,234$/);
    await see('n4 is down', page.locator('.events'));
    await assertWithin(screen, title);
    await assertWithin(screen, page.getByText(`Affects shards ${list}.`, exact));
    assert.ok(times.includes((await title.textContent()).match(/\d\d:\d\d:\d\d/)[0]), `the node died at one of ${times}`);
    await assertWithin({ width: screen.width }, page.getByRole('button', { name: 'Drain' }));
    await go('Shards');
    await assertWithin({ width: screen.width }, page.getByRole('button', { name: 'Transfer leader' }));
    await assertWithin({ width: screen.width }, page.getByText('n4down'));
    await go('Overview');
  }

  await go('Metrics');
  await see('No current samples from n4.');
  await page.getByLabel('Nodes').selectOption('Compare nodes');
  assert.deepEqual((await legend(page, 'Memory: process')).map((text) => text.endsWith('iB')), [true, true, true, false]);

  for (const { pid } of nodes.slice(1)) process.kill(pid, 'SIGKILL');
  await go('Overview');
  await click('Log out');
  await logIn('default', password);
  await see('No quorum for shards 0–3');
  await see(`piccolo recover --dry-run --address 127.0.0.1:${nodes[0].port}`);
  await chart(page, 'Throughput').waitFor();
  await go('Events');
  await see('n4 started');
  await see('n2 is down');
  await page.getByLabel('Kind').selectOption('Warnings');
  await page.getByLabel('Filter').fill('N4 ');
  assert.match((await page.locator('.events .grow').allTextContents()).join('\n'), /^n4 is down.*$/);
}

async function charts(page, redis) {
  // Real load has no exact values to compare with.
  const common = { cores: 4, memory_limit: 1000, lock_holders: 0 };
  const a = { ...common, reads: 100, writes: 0, read_p99: 0.004, errors: 1, cpu: 1, fsync: null, memory: 800, cross_shard: 100 };
  const b = { ...common, reads: 200, writes: 100, read_p99: 0.001, errors: 2, cpu: 2, fsync: 0.003, memory: 100, cross_shard: 0 };
  await page.route(/dashboard\/cluster\?/, (route) => route.fulfill({ json: [{ time: Date.now(), nodes: { a, b } }] }));
  await logIn('default', password);
  await go('Metrics');
  await see('Across shards');
  const titles = ['Throughput', 'Latency', 'Errors', 'CPU', 'Fsync time', 'Memory limit', 'Across shards'];
  const values = () => Promise.all(titles.map(async (name) => (await legend(page, name))[0]));
  assert.deepEqual(await values(), ['300', '4 ms', '3', '50 %', '3 ms', '80 %', '25 %']);
  await page.getByLabel('Nodes').selectOption('a');
  assert.deepEqual(await values(), ['100', '4 ms', '1', '25 %', '–', '80 %', '100 %']);
  assert.deepEqual(await chart(page, 'Across shards').locator('g text').allTextContents(), ['0', '50 %', '100 %']);
  await Promise.all([page.waitForRequest(/after=0&seconds=3600/), page.getByLabel('Time range').selectOption('Last hour')]);
  await page.unroute(/dashboard\/cluster\?/);

  const user = '<i>limited</i>';
  const parts = { 'piccolo|status': 'Live nodes', 'piccolo|events': 'Latest events', info: 'Throughput' };
  await go('Overview');
  for (const denied of Object.keys(parts)) {
    await click('Log out');
    await redis.acl('SETUSER', user, 'reset', 'on', '>pw', '+@all', `-${denied}`);
    await logIn(user, 'pw');
    await see(`'${denied}'`, page.getByRole('alert'));
    for (const [permission, text] of Object.entries(parts)) await (permission === denied ? gone(page, text) : see(text));
  }
  await click('Drain');
  await click('Drain', page.getByRole('dialog'));
  await see(user, page.locator('.events'));
  await see('the metrics and the key count');
  await redis.acl('LOG', 'RESET');
  for (let polls = 0; polls < 3; polls++) await page.waitForRequest((request) => request.postData()?.includes('STATUS'));
  assert.deepEqual(await redis.acl('LOG'), []);
}

async function killScripts(page, redis) {
  await redis.config('SET', 'busy-reply-threshold', 100, 'script-max-steps', 1e11);
  await redis.function('LOAD', "#!lua name=spin\nredis.register_function('spin', function() while true do end end)");
  const script = assert.rejects(redis.eval("redis.call('SET', KEYS[1], 1) while true do end", 1, 'written'), /killed/);
  await logIn('default', password);
  await see('A script is blocking shard');
  await page.reload();
  await see('Throughput');
  await see('busy for longer', page.locator('.events'));
  await click('Kill script');
  assert.equal(await page.getByLabel('Alerts').getByText('busy-reply-threshold').count(), 1);
  await click('Kill');
  await see('UNKILLABLE');
  await page.getByLabel('Force').check();
  await confirm('Kill');
  await script;
  assert.equal(await redis.exists('written'), 0);
  await gone(page, 'A script is blocking');

  const call = assert.rejects(redis.fcall('spin', 1, 'key'), /killed/);
  await click('Kill script');
  await confirm('Kill');
  await call;
}

async function remedies(page, redis) {
  await killScripts(page, redis);
  const rules = async () => JSON.parse(await redis.call('PICCOLO', 'FAMILY', 'LIST')).families.map((it) => [...it.prefixes, it.placement]);
  let job = 0;
  const load = setInterval(() => redis.multi().incr('<i>jobs:id').set(`<i>jobs:${job++}`, 'x').exec(), 10);
  await see('Requests on <i>jobs: keep spanning shards').finally(() => clearInterval(load));
  await click('Keep together');
  await see('will move');
  assert.deepEqual(await rules(), []);
  await confirm('Apply');
  await go('Families');
  await see(/^[01]$/, row('<i>jobs:'));
  await page.getByLabel('Prefixes').fill('"a b:"');
  await page.getByLabel('Placement').selectOption('Spread');
  await click('Add rule');
  await confirm('Apply');
  await see('all', row('a b:'));
  await click('Remove', row('<i>jobs:'));
  await confirm('Apply');
  await gone(page, /^<i>jobs:$/);
  assert.deepEqual(await rules(), [['a b:', 'spread']]);
}

async function backups(page, redis) {
  const imported = Date.now();
  await logIn('default', password);
  await see('An import is running');
  process.kill(facts.importer, 'SIGINT');
  await go('Backups');
  await see('no import is running');
  await click('Save now');
  await confirm('Save');
  assert.match(await redis.info('commandstats'), /cmdstat_bgsave:calls=1,/);

  await page.waitForResponse(async (response) => (await response.text()).match(/"newest_point_unix_ms":(\d+)/)?.[1] > imported);
  const command = (await page.getByText('piccolo restore file:').textContent()).replace('TIME', new Date().toISOString()).replace('PATTERN', 'imported');
  assert.equal(await redis.del('imported'), 1);
  execFileSync('sh', ['-c', command.replace('piccolo', '"$0"'), facts.binary], { env: { ...process.env, PICCOLO_PASSWORD: password } });
  assert.equal(await redis.get('imported'), 'value');

  fs.renameSync(facts.archive, `${facts.archive}.moved`);
  fs.writeFileSync(facts.archive, '');
  await redis.config('SET', 'maxmemory', 1);
  await go('Overview');
  await see('Memory is full');
  await see('The backup is failing');
  assert.equal(await page.getByLabel('Alerts').getByText('the backup has').count(), 0);
}

async function ownNodeDies(page, redis) {
  const [own, ...others] = nodes;
  await redis.acl('SETUSER', 'reader', 'on', `>${password}`, '~*', '+@read');
  redis.disconnect();
  const known = page.waitForResponse(async (response) => response.url().endsWith('/others') && (await response.json()).length === 2);
  await logIn('reader', password);
  await go('Keys');
  await known;
  assert.equal(await page.getByText('Try another').count(), 0);

  expectedErrors.push(/net::ERR_(CONNECTION_|EMPTY_RESPONSE|SOCKET_NOT_CONNECTED)/);
  process.kill(own.pid, 'SIGKILL');
  await see('This node is unavailable');
  const links = page.getByRole('alert').getByRole('link');
  assert.deepEqual(await links.allTextContents(), others.map(({ name, url }) => `${name} (${url})`));
  await links.last().click();
  await page.waitForURL(`${others[1].url}/#keys`);
  await logIn('reader', password);
  await see('Scanned all of db0.');
}

module.exports = { backups, charts, operations, outage, ownNodeDies, remedies, resize };
