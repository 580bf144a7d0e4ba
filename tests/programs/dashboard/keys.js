// Scenarios of the key browser.
const assert = require('node:assert/strict');
const { click, confirm, exact, go, row, see } = require('./harness');
const { HTML, enter, openKey, switchUser } = require('./key-steps');

const range = (length) => Array.from({ length }, (_, index) => index);
const scanned = (page) => page.locator('.key-list[aria-busy=false]').waitFor();
const titles = (page) => page.getByRole('treeitem').evaluateAll((items) => items.map((item) => item.title));
const texts = async (locator) => (await locator.allInnerTexts()).map((text) => text.trim().replace(/\s+/g, ' '));
const item = async (page, title) => (await texts(page.getByTitle(title, exact)))[0];

async function search(page, pattern) {
  await page.getByLabel('Pattern').fill(pattern);
  await click('Search');
  await scanned(page);
}

async function tree(page, redis) {
  const names = ['app:user:10', 'app:user:9', 'app:user:', `${HTML}:1`, `${HTML}:2`, '', 'x\\xff', 'x\xff'];
  for (const name of names) await redis.set(Buffer.from(name, 'latin1'), 'v');
  await redis.set('z:big', 'v'.repeat(5000), 'EX', 9000);
  const sizes = await Promise.all(names.slice(0, 3).map((name) => redis.memory('USAGE', name)));
  await enter('Keys');
  await scanned(page);
  await see('Scanned all of db0.');
  assert.deepEqual(await titles(page), [`${HTML}:*`, 'app:user:*', '""', 'x\\xff', '"x\\xff"', 'z:big']);
  assert.equal(await item(page, 'app:user:*'), `app:user: 3 ${sizes[0] + sizes[1] + sizes[2]} B`);
  assert.match(await item(page, 'z:big'), /^string z:big 2h \d+m [\d.]+ KiB$/);

  for (const key of ['ArrowDown', 'ArrowRight', 'ArrowDown', 'ArrowDown', 'Enter']) await page.getByRole('tree').press(key);
  await page.getByRole('heading', { name: 'app:user:9' }).waitFor();
  await click('Set TTL');
  await confirm('Save', { Seconds: '1' });
  await see('8 keys');
  for (const column of ['Size', 'TTL']) {
    await click(`Sort by ${column}`);
    assert.equal((await titles(page))[0], 'z:big');
  }

  await redis.mset('[x]:1', 'v', 'x:1', 'v');
  await search(page, '[x]:1');
  assert.deepEqual((await titles(page)).sort(), ['[x]:1', 'x:1']);
  for (const [type, count] of [['hash', 0], ['string', 2]]) {
    await page.getByLabel('Type filter').selectOption(type);
    await scanned(page);
    assert.equal((await titles(page)).length, count);
  }
  await openKey(page, '[x]:1');

  await page.setViewportSize({ width: 390, height: 844 });
  await click('← All keys');
  await search(page, '"\\xff"');
  await openKey(page, '"x\\xff"');
  assert.equal(await page.evaluate('document.documentElement.scrollWidth'), 390);
  await click('← All keys');
  assert.deepEqual(await titles(page), ['"x\\xff"']);
}

async function values(page, redis) {
  const json = `{"id":12345678901234567891, "id":1.0E+999,"2":[ ],"1":["\\u0041\\",:{${HTML}",-0]}`;
  const formatted = `{
  "id": 12345678901234567891,
  "id": 1.0E+999,
  "2": [],
  "1": [
    "\\u0041\\",:{${HTML}",
    -0
  ]
}`;
  await redis.multi().set('json', json).set('broken', '{"a":').set('long', '€'.repeat(90_000))
    .rpush('list', ...range(199), json).exec();
  await enter('Keys');
  await openKey(page, 'json');
  assert.equal(await page.locator('.json').textContent(), formatted);
  await click('Edit raw');
  await click('Save');
  await see('Saved');
  assert.equal(await redis.get('json'), json);
  await openKey(page, 'broken');
  assert.equal(await page.getByLabel('Value').inputValue(), '{"a":');

  await openKey(page, 'long');
  await see('Only the first 256 KiB');
  assert.ok(/^€+$/.test(await page.getByLabel('Value').inputValue()), 'truncated text stays text');

  await openKey(page, 'list');
  await click('Next');
  await click('Edit', row('JSON'));
  await confirm('Save');
  assert.equal(await redis.lindex('list', 199), json);
  await page.locator('summary').click();
  assert.equal(await page.locator('.json').textContent(), formatted);
  assert.equal(await page.locator('tbody tr').count(), 100);
  assert.ok(await page.getByRole('button', { name: 'Next' }).isDisabled());
}

async function groups(page, redis) {
  await Promise.all(range(110).map((index) => redis.xadd('jobs', `1-${index}`, 'f', 'v')));
  for (const group of ['audit', 'workers']) await redis.xgroup('CREATE', 'jobs', group, 0);
  await redis.xreadgroup('GROUP', 'workers', HTML, 'COUNT', 2, 'STREAMS', 'jobs', '>');
  await redis.xreadgroup('GROUP', 'workers', 'w2', 'COUNT', 99, 'STREAMS', 'jobs', '>');
  await redis.xclaim('jobs', 'workers', 'w2', 0, '1-100', 'IDLE', 90_000_000);
  const rows = (name) => texts(page.getByRole('region', { name }).locator('tbody tr'));
  await enter('Keys');
  await openKey(page, 'jobs');
  await click('Next');
  await see('Page 2');
  assert.deepEqual(await texts(page.locator('td:first-child')), range(10).map((index) => `1-${9 - index}`));

  await click('Consumer groups');
  await click('workers');
  await click('Next');
  await see('Page 2');
  assert.deepEqual(await rows('Groups'), ['audit 110 0 0 0-0', 'workers 9 101 2 1-100']);
  assert.deepEqual((await rows('Consumers')).map((text) => text.split(' ', 2)), [[HTML, '2'], ['w2', '99']]);
  assert.deepEqual(await rows('Pending entries'), ['1-100 w2 1d 1h 2']);
  await click(HTML);
  await see(`Pending entries of ${HTML}`);
  assert.equal((await rows('Pending entries')).length, 2);

  await redis.xdel('jobs', '1-105');
  await click('Reload');
  await see('unknown', row('workers'));
  await see('Consumers of workers');
}

async function permissions(page, redis) {
  await redis.config('SET', 'databases', 40);
  await redis.select(39);
  await redis.mset(...range(500).flatMap((index) => [`other:${index}`, 'v']), 'own', 'value');
  async function openLastDatabase() {
    await page.getByLabel('Database').selectOption('39');
    assert.equal(await page.getByLabel('Database').locator('option').count(), 40);
    await scanned(page);
    await see('501 keys');
  }
  const denials = async (object) => (await redis.acl('LOG', 128)).filter((entry) => entry[7].startsWith(object)).map(([, count]) => count);
  await enter('Keys');
  await openLastDatabase();

  await switchUser(redis, 'Keys', '~*', '+@read', '+select', '-memory', '-dbsize');
  await openLastDatabase();
  await see('you may not run MEMORY USAGE');
  assert.equal(await item(page, 'own'), 'string own none –');
  await openKey(page, 'own');
  assert.equal(await page.getByLabel('Value').inputValue(), 'value');
  assert.deepEqual(await denials('memory'), [1]);

  await switchUser(redis, 'Keys', '~own', '+@read', '+select');
  await openLastDatabase();
  await see('You may not read some of these keys');
  assert.ok((await denials('other:')).length < 25);
  await search(page, 'own');
  assert.match(await item(page, 'own'), /^string own none \d+ B$/);

  await switchUser(redis, 'Keys', '+ping');
  await see("no permissions to run the 'scan' command");
}

async function manyKeys(page, redis) {
  const isFull = process.env.PICCOLO_FULL === '1';
  const total = isFull ? 1_000_000 : 20_000;
  for (const batch of range(total / 10_000)) await redis.mset(range(10_000).flatMap((index) => [`k:${batch * 10_000 + index}`, 'v']));
  const listed = async () => Number((await page.locator('.key-list h2').textContent()).replace(/\D/g, ''));
  await enter('Keys');
  await scanned(page);
  assert.ok((await listed()) < 12_000);
  await see(`Scanned ${(await listed()).toLocaleString('en-US')} of ${total.toLocaleString('en-US')} keys.`);
  const progress = Number(await page.getByRole('progressbar').getAttribute('value'));
  assert.ok(Math.abs(progress - (await listed()) / total) < 0.01, `progress ${progress}`);

  await page.getByRole('tree').press('End');
  assert.ok(Number((await titles(page)).at(-1).slice(2)) > total * 0.99);
  assert.ok((await titles(page)).length < 50);
  if (isFull) {
    while ((await listed()) < 100_000) await click('Scan more').then(() => scanned(page));
    await see('The list is full');
    await click('Next keys');
    await scanned(page);
    await see('are no longer listed');
    assert.ok((await listed()) < 12_000);
    assert.ok((await titles(page)).length > 10);
  }

  await search(page, 'k:777?');
  assert.equal(await listed(), 10);
  await see('Scanned all of db0.');

  // The second SCAN is held until the user has stopped the search.
  let calls = 0;
  await page.route('**/pipeline', async (route) => {
    if (route.request().postData().includes('"SCAN"') && ++calls === 2) await click('Stop');
    await route.fallback();
  });
  await search(page, 'absent');
  await see('No keys found so far.');
  await see(/Scanned \d+ % of the hash slots/);
  assert.equal(calls, 2);
}

/** Returns their names. */
async function addKeyOfEachType(redis) {
  await redis.multi().hset('hash', 'f', 'v').rpush('list', 'v').sadd('set', 'm').xadd('stream', '*', 'f', 'v')
    .set('string', 'v').zadd('zset', 1, 'm').exec();
  await redis.call('JSON.SET', 'json', '$', '{}');
  return ['hash', 'json', 'list', 'set', 'stream', 'string', 'zset'];
}

async function untouched(page, redis) {
  await redis.config('SET', 'maxmemory-policy', 'allkeys-lfu', 'lfu-log-factor', 0, 'lfu-decay-time', 0);
  const keys = await addKeyOfEachType(redis);
  const uses = () => Promise.all(keys.map((key) => redis.object('FREQ', key)));
  const before = await uses();
  await enter('Keys');
  await switchUser(redis, 'Keys', '~*', '+@read');
  for (const key of keys) await openKey(page, key);
  assert.deepEqual(await uses(), before);

  await go('Console');
  await page.getByLabel('Command').fill('GET string');
  await page.keyboard.press('Enter');
  await see('"v"');
  assert.equal(await redis.object('FREQ', 'string'), before[keys.indexOf('string')] + 1);
}

async function uncounted(page, redis) {
  const keys = await addKeyOfEachType(redis);
  await enter('Keys');
  for (const key of keys) await openKey(page, key);
  await search(page, 'absent');
}

module.exports = { groups, manyKeys, permissions, tree, uncounted, untouched, values };
