// Opens the dashboard in Chromium, and has the steps that scenarios share.
const assert = require('node:assert/strict');
const Redis = require('ioredis');
const { chromium } = require('playwright-core');

const [scenario, password, nodesJson] = process.argv.slice(2);
const nodes = JSON.parse(nodesJson);
const exact = { exact: true };

/** A scenario may add to these errors of the browser's console. */
const expectedErrors = [/status of 40[13]/];

let page;
const click = (name, within = page) => within.getByRole('button', { name, ...exact }).click();
const see = (text, within = page) => within.getByText(text).first().waitFor();
const row = (text) => page.getByRole('row').filter({ hasText: text });

// The view changes only at the `hashchange` event, after the click has returned.
async function go(name) {
  await page.getByRole('link', { name, ...exact }).click();
  await page.locator('a[aria-current="page"]', { hasText: name }).waitFor({ state: 'attached' });
}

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

/** Calls the scenario that the command line names with the page and a Redis client. Fails on any error in the page. */
async function run(scenarios) {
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
      if (message.type() === 'error' && !expectedErrors.some((it) => it.test(message.text()))) problems.push(message.text());
    });
    await page.goto(nodes[0].url);
    await scenarios[scenario](page, redis);
    assert.deepEqual(problems, []);
  } catch (error) {
    console.error(problems, await page.locator('body').innerText());
    throw error;
  } finally {
    redis.disconnect();
    await browser.close();
  }
}

module.exports = { click, confirm, exact, expectedErrors, go, logIn, nodes, password, row, run, see };
