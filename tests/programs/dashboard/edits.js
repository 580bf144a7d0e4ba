// Scenarios of edits that meet other clients' writes, and of the text in an editor.
const assert = require('node:assert/strict');
const { click, confirm, exact, go, see } = require('./harness');
const { enter, openKey, switchUser } = require('./key-steps');

const CONFLICT = 'Another client has changed this value';
/** By the way in which their saves are checked. */
const USERS = { script: ['+@all'], transaction: ['+@read', '+@write', '+@transaction'], plain: ['+@read', '+@write'] };
const facts = JSON.parse(process.env.FACTS);

/** The commands that set and get one value of each type. */
const VALUES = {
  string: [(value) => ['SET', 'string', value], ['GET', 'string']],
  json: [(value) => ['JSON.SET', 'json', '$', value], ['JSON.GET', 'json']],
  hash: [(value) => ['HSET', 'hash', 'f', value], ['HGET', 'hash', 'f']],
  zset: [(value) => ['ZADD', 'zset', value, 'm'], ['ZSCORE', 'zset', 'm']],
  array: [(value) => ['ARSET', 'array', 7, value], ['ARGET', 'array', 7]],
};

const fieldOf = (page) => page.getByRole('textbox', { name: /^(Value|Score)$/ });
const saved = (page) => page.getByText('Saved', exact);
const overwrites = (page) => page.getByRole('button', { name: 'Overwrite' }).count();

async function showPath(page, path) {
  const shown = await page.locator('.json-path + div > *').elementHandle();
  await page.getByLabel('JSONPath').fill(path);
  await click('Show');
  await shown.waitForElementState('hidden');
}

/** Clicks the button, and expects that refusal. */
async function refused(page, verb, reason, within = page) {
  await click(verb, within);
  await page.getByRole('alert').or(saved(page)).or(page.getByText('The key no longer exists.', exact)).waitFor();
  assert.equal(await page.getByText(reason).count(), 1);
}

/** Runs `write` before the next request that could write this text, after the page has made its own checks. */
async function interfereOnce(page, text, write) {
  let isDue = true;
  await page.route(/pipeline|save/, async (route) => {
    if (isDue && route.request().postData()?.includes(text) && (facts.user === 'script' || /save/.test(route.request().url()))) {
      isDue = false;
      await write();
    }
    await route.fallback();
  });
}

async function fillAndEnter(redis) {
  for (const [set] of Object.values(VALUES)) await redis.call(...set('1'));
  await enter('Keys');
  await switchUser(redis, 'Keys', '~*', ...USERS[facts.user]);
}

/** Opens the editor of a key's value, and types in it. */
async function type(page, key, text) {
  if (key !== 'string' && key !== 'json') await click('Edit', page.locator('tbody tr').first());
  await fieldOf(page).fill(text);
}

async function conflicts(page, redis) {
  await fillAndEnter(redis);
  for (const [key, [set, get]] of Object.entries(VALUES)) {
    await openKey(page, key);
    await type(page, key, '2');
    await redis.call(...set('3'));
    await click('Save');
    await page.getByText(CONFLICT).or(saved(page)).waitFor();
    assert.equal(await redis.call(...get), '3', key);
    assert.equal(await fieldOf(page).inputValue(), '2');

    // Overwrite replaces only the value that it has shown.
    await see(/^3$/, page.locator('.conflict'));
    await redis.call(...set('4'));
    await click('Overwrite');
    await see(/^4$/, page.locator('.conflict'));
    await click('Overwrite');
    await saved(page).waitFor();
    assert.equal(await redis.call(...get), '2', key);

    await type(page, key, '5');
    await redis.call(...set('6'));
    await click('Save');
    await see(CONFLICT);
    await click('Discard and reload');
    await page.locator('.conflict').waitFor({ state: 'detached' });
    if (key === 'string' || key === 'json') {
      assert.equal(await fieldOf(page).inputValue(), '6');
    } else {
      await see(/^6$/, page.getByRole('table'));
      await redis.call(...set('7'));
      await click('Remove', page.locator('tbody tr').first());
      await click('Remove', page.getByRole('dialog'));
      await see(CONFLICT);
      await click('Cancel');
      assert.equal(await redis.call(...get), '7', key);
    }

    await type(page, key, '8');
    await redis.multi().del(key).sadd(key, 'm').exec();
    await click('Save');
    await see('the key now has the type set');
    assert.equal(await fieldOf(page).inputValue(), '8');
    assert.deepEqual(await redis.smembers(key), ['m']);
    if (await page.getByRole('dialog').count()) await click('Cancel');
  }
}

// Another client writes after the page has made its own checks, while each request that could write is in flight.
async function races(page, redis) {
  await fillAndEnter(redis);
  let interfere;
  await page.route(/pipeline|save/, async (route) => {
    if (route.request().postData()?.includes(`"${btoa('222')}"`)) await interfere();
    await route.fallback();
  });
  for (const [key, [set, get]] of Object.entries(VALUES)) {
    await openKey(page, key);
    await type(page, key, '222');
    interfere = () => redis.call(...set('3'));
    await click('Save');
    await page.getByText(CONFLICT).or(saved(page)).waitFor();
    assert.equal(await redis.call(...get), '3', key);

    // A write that leaves the value alone is no conflict.
    interfere = () => redis.expire(key, 9000);
    await click('Overwrite');
    await saved(page).waitFor();
    assert.equal(await redis.call(...get), '222', key);
  }
}

async function shiftedList(page, redis) {
  const items = () => redis.lrange('list', 0, -1);
  await redis.rpush('list', 'a', 'b', 'a');
  await fillAndEnter(redis);
  await openKey(page, 'list');
  if (facts.user === 'plain') {
    await type(page, 'list', 'typed');
    await refused(page, 'Save', 'NOPERM');
    assert.deepEqual(await items(), ['a', 'b', 'a']);
    return;
  }
  // The second push leaves an equal element at the index.
  for (const when of [(push) => push(), (push) => interfereOnce(page, btoa('typed'), push)]) {
    await type(page, 'list', 'typed');
    await when(() => redis.lpush('list', 'new'));
    await refused(page, 'Save', 'the list has changed');
    assert.deepEqual([await fieldOf(page).inputValue(), await overwrites(page)], ['typed', 0]);
    const shown = await page.getByRole('table', { includeHidden: true }).elementHandle();
    await click('Discard and reload');
    await shown.waitForElementState('hidden');
  }
  await redis.lpush('list', 'new');
  await click('Remove', page.locator('tbody tr').first());
  await refused(page, 'Remove', 'the list has changed', page.getByRole('dialog'));
  await click('Cancel');
  assert.deepEqual(await items(), ['new', 'new', 'new', 'a', 'b', 'a']);

  await click('Reload');
  await see('6 elements');
  await click('Edit', page.locator('tbody tr').first());
  await confirm('Save', { Value: 'a' });
  await click('Remove', page.locator('tbody tr').nth(3));
  await confirm('Remove');
  assert.deepEqual(await items(), ['a', 'new', 'new', 'b', 'a']);

  await type(page, 'list', 'typed');
  await redis.multi().del('list').sadd('list', 'm').exec();
  await refused(page, 'Save', 'the key now has the type set');
  assert.equal(await fieldOf(page).inputValue(), 'typed');
}

async function shiftedPath(page, redis) {
  const items = () => redis.call('JSON.GET', 'doc', '.it');
  const it = [1, 2, 3].map((id) => ({ id, q: 1 }));
  await redis.call('JSON.SET', 'doc', '$', JSON.stringify({ it, text: 'x'.repeat(3 << 20) }));
  await fillAndEnter(redis);
  await openKey(page, 'doc');
  await showPath(page, '$.it[0].q');
  const late = facts.user === 'plain' ? (pop) => pop() : (pop) => interfereOnce(page, btoa('999'), pop);
  for (const when of [(pop) => pop(), late]) {
    await fieldOf(page).fill('999');
    await when(() => redis.call('JSON.ARRPOP', 'doc', '$.it', 0));
    await refused(page, 'Save', 'the document has changed');
    // The text still belongs to the old document.
    await showPath(page, '$.it[0].q');
    await refused(page, 'Save', 'the document has changed');
    assert.deepEqual([await fieldOf(page).inputValue(), await overwrites(page)], ['999', 0]);
    await click('Discard and reload');
    await page.locator('.conflict').waitFor({ state: 'detached' });
  }
  assert.equal(await items(), '[{"id":3,"q":1}]');
  await fieldOf(page).fill('5');
  await redis.call('JSON.SET', 'doc', '$.hits', 1);
  await click('Save');
  await saved(page).waitFor();
  assert.equal(await items(), '[{"id":3,"q":5}]');
}

async function severalMatches(page, redis) {
  await redis.call('JSON.SET', 'doc', '$', '[1]');
  await enter('Keys');
  await openKey(page, 'doc');
  await showPath(page, '$[*]');
  await fieldOf(page).fill('777');
  await redis.call('JSON.ARRAPPEND', 'doc', '$', 2);
  await click('Save');
  assert.equal(await page.getByRole('alert').innerText(), 'Not saved: this path now matches several values.');
  await showPath(page, '$[*]');
  assert.match(await page.locator('.key').innerText(), /Unsaved text of \$\[\*\].*777/s);
}

async function removals(page, redis) {
  const large = (last) => 'x'.repeat(299_999) + last;
  const dialog = page.getByRole('dialog');
  await fillAndEnter(redis);
  await redis.hset('hash', 'f', large('a'));
  await openKey(page, 'hash');
  await click('Remove');
  const change = () => redis.hset('hash', 'f', large('b'));
  await (facts.user === 'plain' ? change() : interfereOnce(page, 'HDEL', change));
  await refused(page, 'Remove', CONFLICT, dialog);
  await redis.hset('hash', 'f', large('a'));
  await confirm('Remove');
  assert.equal(await redis.exists('hash'), 0);

  await openKey(page, 'string');
  await redis.multi().del('string').hset('string', 'f', 'v').exec();
  await click('Delete key');
  await refused(page, 'Delete', 'the key now has the type hash', dialog);
  assert.equal(await redis.exists('string'), 1);
}

async function orphanedText(page, redis) {
  await redis.mset('text', 'old', 'other', 'v');
  await enter('Keys');
  await openKey(page, 'text');
  await fieldOf(page).fill('typed');
  await redis.multi().del('text').hset('text', 'f', 'v').exec();
  await click('Reload');
  await see('1 field');
  assert.match(await page.locator('.key').innerText(), /typed/);
  await redis.del('text');
  await click('Reload');
  await see('The key no longer exists.');
  assert.match(await page.locator('.key').innerText(), /typed/);
  await click('Discard');
  assert.doesNotMatch(await page.locator('.key').innerText(), /typed/);
}

async function deletedText(page, redis) {
  await redis.set('text', 'old');
  await enter('Keys');
  await openKey(page, 'text');
  await fieldOf(page).fill('typed');
  await click('Delete key');
  await confirm('Delete');
  await click('New key');
  await confirm('Create', { Name: 'text', Value: 'fresh' });
  assert.equal(await fieldOf(page).inputValue(), 'fresh');
}

async function backslashes(page, redis) {
  await redis.set('binary', '\0\\"');
  await enter('Keys');
  await openKey(page, 'binary');
  await fieldOf(page).fill(await fieldOf(page).inputValue() + String.raw`C:\new\x41\\x41\xZ`);
  await click('Save');
  await saved(page).waitFor();
  assert.equal(await redis.get('binary'), '\0\\"C:\\newA\\x41\\xZ');
}

async function visibleConflict(page, redis) {
  await page.setViewportSize({ width: 1300, height: 850 });
  await redis.call('JSON.SET', 'doc', '$', '{"a":1}');
  await enter('Keys');
  await openKey(page, 'doc');
  await click('Edit raw');
  await fieldOf(page).fill('{"a":2}');
  await redis.call('JSON.SET', 'doc', '$.a', 3);
  await refused(page, 'Save', CONFLICT);
  for (const name of ['Overwrite', 'Discard and reload']) {
    const { y, height } = await page.getByRole('button', { name }).boundingBox();
    assert.ok(y >= 0 && y + height <= 850, name);
  }
}

async function modifiedBadge(page, redis) {
  await redis.call('JSON.SET', 'doc', '$', '{"a":1}');
  await enter('Keys');
  await openKey(page, 'doc');
  assert.equal(await page.getByText('Modified').count(), 0);
  await click('Edit raw');
  await fieldOf(page).fill('{"a":2}');
  await click('JSON');
  await page.locator('pre.json').waitFor();
  assert.equal(await page.getByText('Modified').count(), 1);
}

async function otherMember(page, redis) {
  await redis.call('JSON.SET', 'doc', '$', '{"a":1,"b":1}');
  await enter('Keys');
  await openKey(page, 'doc');
  await click('Edit raw');
  await redis.call('JSON.SET', 'doc', '$.b', '2');
  await fieldOf(page).fill('{"a":3,"b":1}');
  await click('Save');
  await page.getByText(CONFLICT).or(saved(page)).waitFor();
  assert.equal(await redis.call('JSON.GET', 'doc'), '{"a":1,"b":2}');
  assert.equal(await fieldOf(page).inputValue(), '{"a":3,"b":1}');
}

async function unsavedText(page, redis) {
  await redis.mset('text', 'old', 'other', 'v');
  await enter('Keys');
  await openKey(page, 'text');
  await fieldOf(page).fill('typed');
  await click('Set TTL');
  await confirm('Save', { Seconds: '9000' });
  assert.equal(await fieldOf(page).inputValue(), 'typed');
  await see('TTL changed');
  await see(/Expires in 2h/);
  assert.equal(await saved(page).count(), 0);

  await openKey(page, 'other');
  await go('Console');
  await go('Keys');
  await openKey(page, 'text');
  assert.equal(await fieldOf(page).inputValue(), 'typed');
  await see('Modified');

  // The text is still compared with the value from which it was made.
  await redis.set('text', 'new');
  await click('Reload');
  await see('No expiry');
  await click('Save');
  await click('Overwrite');
  await saved(page).waitFor();
  assert.equal(await redis.get('text'), 'typed');
  assert.equal(await page.getByText('Modified').count(), 0);
}

async function savedBadge(page, redis) {
  await redis.multi().set('text', 'old').hset('hash', 'f', 'v').exec();
  await enter('Keys');
  await openKey(page, 'text');
  await click('Save');
  await saved(page).waitFor();
  await fieldOf(page).fill('more');
  assert.equal(await saved(page).count(), 0);

  await openKey(page, 'hash');
  await click('Edit');
  await confirm('Save', { Value: 'w' });
  await saved(page).waitFor();
  await click('Edit');
  assert.equal(await saved(page).count(), 0);
}

async function stalePath(page, redis) {
  const show = (path) => showPath(page, path);
  await redis.call('JSON.SET', 'doc', '$', '{"a":1,"b":2}');
  await enter('Keys');
  await openKey(page, 'doc');
  await show('$.a');
  await fieldOf(page).fill('3');
  await page.getByLabel('JSONPath').fill('$.b');
  await click('Save');
  await page.getByText('this is the text of $.a').or(saved(page)).waitFor();
  assert.equal(await redis.call('JSON.GET', 'doc'), '{"a":1,"b":2}');

  await show('$.b');
  assert.equal(await fieldOf(page).inputValue(), '2');
  await show('$.a');
  await redis.call('JSON.SET', 'doc', '$.b', '4');
  await click('Save');
  await saved(page).waitFor();
  assert.equal(await redis.call('JSON.GET', 'doc'), '{"a":3,"b":4}');
}

async function enterKey(page, redis) {
  async function press(label, text) {
    await page.getByRole('dialog').getByLabel(label, exact).fill(text);
    const field = await page.getByRole('dialog').getByLabel(label, exact).elementHandle();
    await page.keyboard.press('Enter');
    assert.equal(await field.inputValue(), text);
    await page.locator('dialog').waitFor({ state: 'detached' });
  }
  await enter('Keys');
  await click('New key');
  await page.getByLabel('Type', exact).selectOption('hash');
  await page.getByLabel('Field').fill('f');
  await press('Name', 'hash');
  await click('Add');
  await press('Field', 'g');
  await click('Edit', page.locator('tbody tr').first());
  await press('Value', 'v');
  assert.deepEqual(await redis.hgetall('hash'), { f: 'v', g: '' });

  await click('New key');
  await press('Name', 'text');
  await fieldOf(page).fill('one');
  await page.keyboard.press('Enter');
  await saved(page).waitFor();
  assert.equal(await redis.get('text'), 'one');
  await fieldOf(page).fill('a');
  for (const key of ['Shift+Enter', 'b', 'Enter', 'c']) await page.keyboard.press(key);
  await click('Save');
  await saved(page).waitFor();
  assert.equal(await redis.get('text'), 'a\nb\nc');
}

module.exports = {
  backslashes, conflicts, deletedText, enterKey, modifiedBadge, orphanedText, otherMember, races, removals, savedBadge, severalMatches,
  shiftedList, shiftedPath, stalePath, unsavedText, visibleConflict,
};
