// Scenarios of JSON documents, arrays and Bloom filters in the key browser.
const assert = require('node:assert/strict');
const { click, confirm, exact, row, see } = require('./harness');
const { HTML, enter, openKey } = require('./key-steps');

const LAST_INDEX = '18446744073709551614';

async function documents(page, redis) {
  async function show(path) {
    await page.getByLabel('JSONPath').fill(path);
    await click('Show');
  }
  await redis.call('JSON.SET', 'doc', '$', `{"id":9007199254740993,"html":"${HTML}"}`);
  await redis.expire('doc', 9000);
  await redis.call('JSON.SET', 'large', '$', JSON.stringify({ text: 'x'.repeat(3 << 20), list: [1, 2] }));
  await redis.set('string', 'v');
  await enter('Keys');
  await see('3 keys');
  await page.getByLabel('Type filter').selectOption({ label: 'json' });
  await see('2 keys');
  await openKey(page, 'doc');
  assert.equal(await page.locator('pre.json').textContent(), `{\n  "id": 9007199254740993,\n  "html": "${HTML}"\n}`);
  await click('Edit raw');
  const editor = page.getByLabel('Value', exact);
  await editor.fill('{"id":');
  await click('Save');
  await see('EOF while parsing');
  await editor.fill('{"id":9007199254740995}');
  await click('Save');
  await see('Saved');
  assert.equal(await redis.call('JSON.GET', 'doc'), '{"id":9007199254740995}');
  assert.ok(await redis.ttl('doc') > 0);
  await redis.del('doc');
  await click('Save');
  await see('the key no longer exists');

  await redis.config('RESETSTAT');
  await openKey(page, 'large');
  await see('Its members: text, list');
  assert.doesNotMatch(await redis.info('commandstats'), /json\.get/);
  await show('$.list[*]');
  assert.equal(await page.locator('pre.json').textContent(), '[\n  1,\n  2\n]');
  await show('$.list[1]');
  await editor.fill('"two"');
  await click('Save');
  await see('Saved');
  assert.equal(await redis.call('JSON.GET', 'large', '.list'), '[1,"two"]');
}

async function otherTypes(page, redis) {
  await redis.call('ARSET', 'array', 0, ...Array(100).fill('early'));
  await redis.call('ARSET', 'array', LAST_INDEX, HTML);
  await redis.call('BF.RESERVE', 'filter', 0.01, 5000);
  await enter('Keys');
  await openKey(page, 'array');
  await see('101 elements');
  await click('Next');
  await see(HTML, row(LAST_INDEX));
  await click('Edit', row(LAST_INDEX));
  await confirm('Save', { Value: 'edited' });
  await click('Add');
  await page.getByLabel('Index', exact).fill('0');
  await click('Save');
  await see('this element already exists');
  await confirm('Save', { Index: '500', Value: 'added' });
  assert.deepEqual(await redis.call('ARMGET', 'array', 0, 500, LAST_INDEX), ['early', 'added', 'edited']);
  await click('Remove', row(LAST_INDEX));
  await confirm('Remove');
  assert.equal(await redis.call('ARLEN', 'array'), 501);

  await openKey(page, 'filter');
  await see('5,000', row('Capacity'));
  await click('Add');
  await confirm('Save', { Item: 'one' });
  assert.equal(await redis.call('BF.EXISTS', 'filter', 'one'), 1);

  // As for a type that was added without a viewer.
  await page.evaluate("import('/dashboard/views/key-types.js').then(({ KEY_TYPES }) => delete KEY_TYPES.array)");
  await openKey(page, 'array');
  await see('This type has no viewer');
  await see('in memory');
  await click('Delete key');
  await confirm('Delete');
  assert.equal(await redis.exists('array'), 0);
}

module.exports = { documents, otherTypes };
