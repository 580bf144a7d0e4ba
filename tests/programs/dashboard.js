// Drives the dashboard as a user would. Usage: node dashboard.js SCENARIO PASSWORD NODES_AS_JSON
const assert = require('node:assert/strict');
const Redis = require('ioredis');
const { chromium } = require('playwright-core');

const [scenario, password, nodesJson] = process.argv.slice(2);
const nodes = JSON.parse(nodesJson);
// Without spaces, so that it is also a valid client name.
const HTML = '<img/src=x/onerror=alert(1)><i>&amp;';
const exact = { exact: true };

let page;
const click = (name, within = page) => within.getByRole('button', { name, ...exact }).click();
const see = (text, within = page) => within.getByText(text).first().waitFor();
const go = (name) => page.getByRole('link', { name, ...exact }).click();
const row = (text) => page.getByRole('row').filter({ hasText: text });

async function logIn(user, secret) {
  await page.getByLabel('User').fill(user);
  await page.getByLabel('Password').fill(secret);
  await click('Log in');
}

async function confirm(verb, fields = {}) {
  const dialog = page.getByRole('dialog');
  for (const [label, value] of Object.entries(fields)) await dialog.getByLabel(label, exact).fill(value);
  await click(verb, dialog);
  await page.locator('dialog').waitFor({ state: 'detached' });
}

async function seeHtmlAsText(within) {
  await see(HTML, within);
  assert.equal(await page.locator('main img, main i').count(), 0);
}

async function openKey(name) {
  await page.locator('.key-list').getByText(name, exact).click();
  await page.getByRole('heading', { name, ...exact }).waitFor();
}

async function editStrings(redis) {
  await openKey(HTML);
  await seeHtmlAsText(page.locator('.key'));
  assert.equal(await page.getByLabel('Value').inputValue(), HTML);
  await page.getByLabel('Value').fill('Tromsø\\n\n');
  await click('Save');
  await see('Saved');
  assert.equal(await redis.get(HTML), 'Tromsø\\n\n');
  assert.ok((await redis.ttl(HTML)) > 0);
  await click('Set TTL');
  await confirm('Save', { Seconds: '' });
  assert.equal(await redis.ttl(HTML), -1);

  await openKey('binary\\xff');
  await page.getByLabel('Value').fill(`${await page.getByLabel('Value').inputValue()}\\xfe`);
  await click('Save');
  await see('Saved');

  await click('New key');
  await confirm('Create', { Name: 'new', Value: 'value' });
  assert.equal(await redis.get('new'), 'value');
  await click('Delete key');
  await confirm('Delete');
  assert.equal(await redis.exists('new'), 0);
}

async function editCollections(redis) {
  for (const [key, added, edited, read, expected] of [
    ['a:hash', { Field: 'f', Value: 'v' }, { Value: 'w' }, () => redis.hvals('a:hash'), ['w']],
    ['a:list', { Value: 'v' }, { Value: 'w' }, () => redis.lrange('a:list', 0, -1), ['w']],
    ['a:set', { Member: 'm' }, null, () => redis.smembers('a:set'), ['m']],
    ['a:zset', { Member: 'm', Score: '2' }, { Score: '3' }, () => redis.zrangebyscore('a:zset', 3, 3), ['m']],
    ['a:stream', { Field: 'f', Value: 'v' }, null, async () => (await redis.xrange('a:stream', '-', '+'))[0][1], ['f', 'v']],
  ]) {
    await openKey(key);
    await seeHtmlAsText(page.getByRole('table'));
    await click('Add');
    await confirm('Save', added);
    await click('Remove', row(HTML));
    await confirm('Remove');
    if (edited) await click('Edit').then(() => confirm('Save', edited));
    assert.deepEqual(await read(), expected);
  }
}

async function type(line, expected) {
  await page.getByLabel('Command').fill(line);
  await page.keyboard.press('Enter');
  await see(expected, page.getByRole('log'));
}

async function data(redis) {
  await redis.config('SET', 'slowlog-log-slower-than', 0);
  await redis.client('SETNAME', HTML);
  await redis.multi().set(HTML, HTML, 'EX', 10_000).set(Buffer.from('binary\xff', 'latin1'), '\0\\\r')
    .hset('a:hash', HTML, HTML).rpush('a:list', HTML).sadd('a:set', HTML).zadd('a:zset', 1, HTML)
    .xadd('a:stream', '*', HTML, HTML).exec();
  await redis.config('SET', 'slowlog-log-slower-than', -1);
  await redis.acl('SETUSER', 'reader', 'on', '>pw', '~*', '+@read');

  await logIn('default', 'wrong');
  await see('WRONGPASS');
  await logIn('default', password);
  await see('Healthy');
  for (const name of ['Slow log', 'Clients']) {
    await go(name);
    await page.getByRole('heading', { name, ...exact }).waitFor();
    await seeHtmlAsText(page);
  }
  await go('Console');
  await type('LRANGE a:list 0 -1', `1) "${HTML}"`);
  await type('SELECT 2', 'OK');
  await type('INCRBY "a \\x41" 9223372036854775807', '(integer) 9223372036854775807');
  await type('KEYS *', '1) "a A"');
  await type('GET "open', 'unbalanced quotes');
  await go('Keys');
  await editStrings(redis);
  await editCollections(redis);
  await go('Metrics');
  await page.getByRole('img', { name: 'Latency' }).locator('.line').first().waitFor({ state: 'attached' });

  await click('Log out');
  await logIn('reader', 'pw');
  await go('Keys');
  await openKey(HTML);
  await click('Save');
  await see('NOPERM', page.locator('.key'));
}

async function operations(redis) {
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

async function resize(redis) {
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

async function main() {
  // No name resolves, so the browser reaches only the nodes.
  const args = ['--disable-gpu', '--disable-quic', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'];
  const browser = await chromium.launch({ executablePath: process.env.PICCOLO_CHROMIUM, args });
  const redis = new Redis({ host: '127.0.0.1', port: nodes[0].port, password });
  const problems = [];
  try {
    page = await browser.newPage();
    page.setDefaultTimeout(60_000);
    page.on('pageerror', (error) => problems.push(error));
    page.on('dialog', (dialog) => problems.push(dialog.message()));
    page.on('console', (message) => {
      if (message.type() === 'error' && !/status of 40[13]/.test(message.text())) problems.push(message.text());
    });
    await page.goto(nodes[0].url);
    await { data, operations, resize }[scenario](redis);
    assert.deepEqual(problems, []);
  } catch (error) {
    console.error(problems, await page.locator('body').innerText());
    throw error;
  } finally {
    redis.disconnect();
    await browser.close();
  }
}

main();
