// Scenarios that view and edit data.
const assert = require('node:assert/strict');
const { HTML, enter, openKey, switchUser } = require('./key-steps');
const { click, confirm, exact, go, logIn, password, row, see } = require('./harness');

async function seeHtmlAsText(page, within) {
  await see(HTML, within);
  assert.equal(await page.locator('main img, main i').count(), 0);
}

async function editStrings(page, redis) {
  await openKey(page, HTML);
  await seeHtmlAsText(page, page.locator('.key'));
  assert.equal(await page.getByLabel('Value').inputValue(), HTML);
  await page.getByLabel('Value').fill('Tromsø\\n\n');
  await click('Save');
  await see('Saved');
  assert.equal(await redis.get(HTML), 'Tromsø\\n\n');
  assert.ok((await redis.ttl(HTML)) > 0);
  await click('Set TTL');
  await confirm('Save', { Seconds: '' });
  assert.equal(await redis.ttl(HTML), -1);

  await openKey(page, '"binary\\xff"');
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

async function editCollections(page, redis) {
  await page.getByTitle('a:*', exact).click();
  for (const [key, added, edited, read, expected] of [
    ['a:hash', { Field: 'f', Value: 'v' }, { Value: 'w' }, () => redis.hvals('a:hash'), ['w']],
    ['a:list', { Value: 'v' }, { Value: 'w' }, () => redis.lrange('a:list', 0, -1), ['w']],
    ['a:set', { Member: 'm' }, null, () => redis.smembers('a:set'), ['m']],
    ['a:zset', { Member: 'm', Score: '2' }, { Score: '3' }, () => redis.zrangebyscore('a:zset', 3, 3), ['m']],
    ['a:stream', { Field: 'f', Value: 'v' }, null, async () => (await redis.xrange('a:stream', '-', '+'))[0][1], ['f', 'v']],
  ]) {
    await openKey(page, key);
    await seeHtmlAsText(page, page.getByRole('table'));
    await click('Add');
    await confirm('Save', added);
    await click('Remove', row(HTML));
    await confirm('Remove');
    if (edited) await click('Edit').then(() => confirm('Save', edited));
    assert.deepEqual(await read(), expected);
  }
}

async function type(page, line, expected) {
  await page.getByLabel('Command').fill(line);
  await page.keyboard.press('Enter');
  await see(expected, page.getByRole('log'));
}

async function data(page, redis) {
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
    await seeHtmlAsText(page, page);
  }
  await go('Console');
  await type(page, 'LRANGE a:list 0 -1', `1) "${HTML}"`);
  await type(page, 'SELECT 2', 'OK');
  await type(page, 'INCRBY "a \\x41" 9223372036854775807', '(integer) 9223372036854775807');
  await type(page, 'KEYS *', '1) "a A"');
  await type(page, 'GET "open', 'unbalanced quotes');
  await go('Keys');
  await editStrings(page, redis);
  await editCollections(page, redis);
  await go('Metrics');
  await page.getByRole('img', { name: 'Latency' }).locator('.line').first().waitFor({ state: 'attached' });

  await click('Log out');
  await logIn('reader', 'pw');
  await go('Keys');
  await openKey(page, HTML);
  await click('Save');
  await see('NOPERM', page.locator('.key'));
}

async function completion(page, redis) {
  await enter('Console');
  const input = page.getByLabel('Command');
  const options = () => page.getByRole('option').locator('b').allTextContents();
  const after = async (...keys) => {
    for (const key of keys) await page.keyboard.press(key);
    return input.inputValue();
  };
  await input.pressSequentially('xin');
  await see('Inspects streams');
  assert.equal(await after('Tab'), 'XINFO ');
  assert.deepEqual(await options(), ['CONSUMERS', 'GROUPS', 'HELP', 'STREAM']);
  assert.equal(await after('ArrowUp', 'Enter'), 'XINFO STREAM ');
  await see('XINFO STREAM key [FULL [COUNT count]]');

  for (const [line, expected] of [['set k', []], ['set "a b" k', []], ['set a "b c k', []], ['set a b k', ['KEEPTTL']]]) {
    await input.fill(line);
    assert.deepEqual(await options(), expected, line);
  }
  await input.fill('t a b');
  assert.equal(await after('Home', 'm', 's', 'e', 'Tab'), 'MSET a b');
  await see('MSET key value [key value ...]');

  // "n" could become NX, but Enter runs what was typed.
  await type(page, 'set a b n', 'syntax error');
  assert.equal(await after('g', 'Escape', 'ArrowUp'), 'set a b n');
  assert.equal(await after('ArrowDown'), '');

  await switchUser(redis, 'Console', '+ping');
  await see('Completion is off: NOPERM');
  await type(page, 'PING', 'PONG');
}

async function staleEdits(page, redis) {
  async function refused(action, fields, reason, verb = 'Save') {
    await click(action);
    const dialog = page.getByRole('dialog');
    for (const [label, value] of Object.entries(fields)) await dialog.getByLabel(label, exact).fill(value);
    await click(verb, dialog);
    await see(reason, dialog);
    await click('Cancel');
  }
  await redis.multi().hset('hash', 'f', 'v').rpush('list', 'v').sadd('set', 'm').zadd('zset', 1, 'm').xadd('stream', '*', 'f', 'v')
    .set('string', 'v').sadd('other', 'm').exec();
  await redis.call('HEXPIRE', 'hash', 9000, 'FIELDS', 1, 'f');
  await enter('Keys');
  await openKey(page, 'hash');
  await click('Edit');
  await confirm('Save', { Value: 'w' });
  assert.ok((await redis.call('HTTL', 'hash', 'FIELDS', 1, 'f'))[0] > 0, 'the field keeps its TTL');
  await see(/2h \d+m/, page.getByRole('table'));
  await refused('New key', { Name: 'hash' }, 'A key of this name exists', 'Create');
  for (const [key, duplicate, editError] of [
    ['hash', { Field: 'f' }, 'no longer exists'], ['zset', { Member: 'm', Score: '2' }, 'no longer exists'],
    ['set', { Member: 'm' }], ['list', null, 'the key no longer exists'], ['stream'],
  ]) {
    if (key !== 'hash') await openKey(page, key);
    if (duplicate) await refused('Add', duplicate, 'already exists');
    await redis.del(key);
    await refused('Add', duplicate ?? {}, 'the key no longer exists');
    if (editError) await refused('Edit', {}, editError);
    assert.equal(await redis.exists(key), 0);
  }
  await openKey(page, 'string');
  await redis.del('string');
  await click('Save');
  await see('Not saved: the key no longer exists');

  await switchUser(redis, 'Keys', '~*', '+@read', '+@write');
  await openKey(page, 'other');
  await click('Add');
  await confirm('Save', { Member: 'added' });
  assert.equal(await redis.srem('other', 'added'), 1);
  await click('Remove', row('added'));
  await confirm('Remove');
  await see('Nothing changed');
  await redis.del('other');
  await refused('Add', {}, 'the key no longer exists');
}

async function cancel(page, redis) {
  async function blocked(count) {
    // Less than the server's limit for a request, which would also unblock it.
    const deadline = Date.now() + 15_000;
    while (!(await redis.info('clients')).includes(`\nblocked_clients:${count}`)) assert.ok(Date.now() < deadline);
  }
  await enter('Console');
  await type(page, 'blpop q 0', 'blpop q 0');
  await blocked(1);
  await go('Keys');
  await go('Console');
  await type(page, 'rpush q v', 'was not sent');
  await click('Cancel');
  await see('(cancelled)');
  await blocked(0);
  await page.getByLabel('Command').press('Enter');
  await see('(integer) 1');
  assert.deepEqual(await redis.lrange('q', 0, -1), ['v']);
}

async function blockedTooLong(page) {
  await enter('Console');
  await type(page, 'BLPOP q 0', /\(nil\)|\(error\)/);
  assert.match(await page.getByRole('log').innerText(), /\(error\) TRYAGAIN .* has blocked for as long as it may/);
}

async function open(page, redis) {
  await see('Healthy');
  await redis.acl('SETUSER', 'reader', 'on', '>pw', '~*', '+@all');
  await click('Log out');
  await logIn('reader', 'pw');
  await see('reader', page.locator('footer'));

  await redis.config('SET', 'requirepass', password);
  await redis.acl('LOG', 'RESET');
  const other = await page.context().browser().newPage();
  await other.goto(page.url());
  await other.getByLabel('Password').waitFor();
  assert.deepEqual(await redis.acl('LOG'), []);
}

module.exports = { blockedTooLong, cancel, completion, data, open, staleEdits };
