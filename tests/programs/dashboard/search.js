// Scenarios of the Search page.
const assert = require('node:assert/strict');
const { click, exact, row, see } = require('./harness');
const { HTML, enter, switchUser } = require('./key-steps');

const BINARY_KEY = Buffer.from('book:\xff\\&#%"', 'latin1');
const BINARY_NAME = '"book:\\xff\\\\&#%\\""';

async function run(page, query, options = '') {
  await page.getByLabel('Query').fill(query);
  await page.getByLabel('Options').fill(options);
  await click('Run');
}

const create = (redis, name, words) => redis.call('FT.CREATE', name, ...words.split(' '));
const cell = (name, title) => row(name).locator(`[data-title="${title}"]`);
const listedKeys = (page) => page.locator('[data-title="Key"]').allTextContents();

async function search(page, redis) {
  await enter('Search');
  await see('There is no index');
  await create(redis, 'books', 'PREFIX 1 book: SCHEMA title TEXT year NUMERIC v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2');
  await create(redis, HTML, `ON JSON PREFIX 1 ${HTML} SCHEMA $.name AS ${HTML} TAG`);
  const years = Array.from({ length: 45 }, (_, at) => 1950 + at);
  await Promise.all(years.map((year) => redis.hset(`book:${year}`, 'title', 'Running rivers', 'year', year)));
  await redis.hset(BINARY_KEY, 'title', `hostile ${HTML}`, 'v', Buffer.from([0, 0, 0x80, 0x3f]));
  await redis.hset('book:bad', 'year', HTML);
  await redis.call('JSON.SET', `${HTML}1`, '$', '{"name":"n","none":null}');

  await see('46', cell('books', 'Documents'));
  await see('book:bad', cell('books', 'Failures'));
  await see('Ready', cell('books', 'State'));
  await see(/^0$/, cell('books', 'Unlinked vectors'));
  await see(/^[\d.]+ KiB$/, cell('books', 'Memory'));
  assert.deepEqual(await cell('books', 'Fields').locator('p').allTextContents(), ['title TEXT', 'year NUMERIC', 'v VECTOR HNSW 1']);
  await see(`${HTML} TAG`, cell('JSON', 'Fields'));
  assert.equal(await cell('JSON', 'Prefixes').textContent(), HTML);
  await run(page, '');
  await see('{"name":"n","none":null}', cell(`${HTML}1`, 'Fields'));

  await run(page, '', 'RETURN 3 $.none AS none');
  await see(/^nonenull$/);

  await click('books');
  await run(page, 'river', 'SORTBY year DESC NOCONTENT');
  await see('45 matching documents');
  const newestFirst = years.map((year) => `book:${year}`).reverse();
  for (const number of [1, 2, 3]) {
    if (number > 1) await click('Next');
    await see(`Page ${number}`);
    assert.deepEqual(await listedKeys(page), newestFirst.slice(20 * (number - 1), 20 * number));
  }
  assert.ok(await page.getByRole('button', { name: 'Next' }).isDisabled());

  await run(page, 'hostile');
  await see(`hostile ${HTML}`);
  await see('\\x00\\x00\\x80?');
  const reply = (await redis.call('FT.SEARCH', 'books', 'hostile', 'WITHSCORES')).flat(Infinity);
  const score = reply[reply.indexOf('score') + 1];
  assert.equal(Number(await cell(BINARY_NAME, 'Score').textContent()), Number(Number(score).toPrecision(4)));
  assert.equal(await page.locator('main img, main i').count(), 0);
  await page.getByRole('link', { name: BINARY_NAME, ...exact }).click();
  await page.getByRole('heading', { name: BINARY_NAME, ...exact }).waitFor();
  await see('2 fields');
  await page.goBack();
  await see('1 matching document');

  await page.getByLabel('Dialect').selectOption('2');
  await run(page, '*=>[KNN 1 @v $q AS distance]', 'PARAMS 2 q "\\x00\\x00\\x40\\x40" RETURN 2 distance absent');
  await see(/^distance4$/);
  for (const [query, options, text] of [
    ['nothing', '', 'No document matches.'],
    ['@year:[1', '', 'Syntax error'],
    ['*', HTML, `Unknown argument \`${HTML}\``],
    ['*', 'RETURN 1 "title', 'unbalanced quotes'],
    ['*', 'limit 0 5', 'Run it in the console.'],
    ['nothing', '', 'No document matches.'],
    ['*', 'WITHPAYLOADS', 'Run it in the console.'],
  ]) {
    await run(page, query, options);
    await see(text);
  }

  // A real build is over too soon to be seen.
  await page.route('**/pipeline', async (route) => {
    const response = await route.fetch();
    const body = (await response.text())
      .replaceAll('indexing\r\n:0\r\n+percent_indexed\r\n$1\r\n1', 'indexing\r\n:1\r\n+percent_indexed\r\n$5\r\n0.999')
      .replaceAll('unlinked_vectors\r\n:0', 'unlinked_vectors\r\n:1234');
    await route.fulfill({ response, body });
  });
  await see('Building, 99 %', cell('books', 'State'));
  await see('1,234', cell('books', 'Unlinked vectors'));
  await page.unrouteAll({ behavior: 'wait' });

  for (let number = 10; number < 70; number++) await create(redis, `many${number}`, 'PREFIX 1 none: SCHEMA t TAG');
  await see('50 of 62');
  await page.getByLabel('Index', exact).selectOption('many69');
  await see('Ready', cell('many69', 'State'));
}

async function searchPermissions(page, redis) {
  const indexes = () => page.getByLabel('Index', exact).locator('option').allTextContents();
  for (const name of ['open', 'secret']) {
    await create(redis, name, `PREFIX 1 ${name}: SCHEMA t TEXT`);
    await redis.hset(`${name}:1`, 't', 'word');
  }
  await enter('Search');
  await click('secret');
  await run(page, 'word');
  await see('secret:1');

  await switchUser(redis, 'Search', '~open:*', '+@search', '-ft.search');
  await see('Ready', cell('open', 'State'));
  assert.deepEqual(await indexes(), ['open']);
  assert.doesNotMatch(await page.locator('main').innerText(), /secret/);
  await run(page, 'word');
  await see(/NOPERM.*ft\.search/i);

  await switchUser(redis, 'Search', '~*', '+@search', '-ft.info');
  await see(/Cannot describe all indexes: NOPERM/);
  await run(page, 'word');
  await see('open:1');
  await redis.acl('LOG', 'RESET');
  await redis.call('FT.DROPINDEX', 'secret');
  await page.getByRole('option', { name: 'secret' }).waitFor({ state: 'detached' });
  assert.doesNotMatch(String(await redis.acl('LOG')), /ft\.info/i);

  await switchUser(redis, 'Search', '~*', '+get');
  await see('Listing them needs the permission ft._list');
}

async function dialects(page, redis) {
  // Dialect 1 negates both words, and dialect 2 only the first.
  const [first, second] = [['green apple', 'red cherry'], ['green apple']];
  async function matches(options) {
    await run(page, '-red apple', options);
    await see('matching document');
    return (await listedKeys(page)).sort();
  }
  await create(redis, 'fruit', 'SCHEMA t TEXT');
  for (const text of ['red apple', 'green apple', 'red cherry']) await redis.hset(text, 't', text);
  await enter('Search');
  assert.deepEqual(await matches(''), first);
  assert.deepEqual(await matches('DIALECT 2'), second);
  await redis.config('SET', 'search-default-dialect', 2);
  assert.deepEqual(await matches(''), second);
  await page.getByLabel('Dialect').selectOption('1');
  assert.deepEqual(await matches(''), first);
}

async function readOnlySearch(page, redis) {
  for (const name of ['open', 'secret']) {
    await create(redis, name, `PREFIX 1 ${name}: SCHEMA t TEXT`);
    await redis.hset(`${name}:1`, 't', 'word');
  }
  await enter('Search');
  // The rules of docs/search.md.
  await switchUser(redis, 'Search', '~open:*', '+@read', '+@search', '-@write', '-@admin');
  await see('Listing them needs the permission ft._list');
  assert.equal(await page.getByRole('alert').count(), 0);
  const index = page.getByRole('textbox', { name: 'Index' });
  assert.equal(await index.count(), 1);
  await index.fill('secret');
  await index.press('Enter');
  await see('NOPERM', page.locator('.key'));
  await see('Cannot describe');
  await index.fill('open');
  await run(page, 'word');
  await see('open:1');
  await see('Ready', cell('open', 'State'));
  const denials = (await redis.acl('LOG')).filter((entry) => /_list/i.test(entry[7]));
  assert.deepEqual(denials.map(([, count]) => count), [1]);
}

module.exports = { dialects, readOnlySearch, search, searchPermissions };
