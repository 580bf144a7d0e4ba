// Steps that the scenarios of the key browser and the console share.
const { click, exact, go, logIn, password } = require('./harness');

// Without spaces, so that it is also a valid client name.
const HTML = '<img/src=x/onerror=alert(1)><i>&amp;';

async function enter(view, user = 'default') {
  await logIn(user, password);
  await go(view);
}

async function switchUser(redis, view, ...rules) {
  await click('Log out');
  await redis.acl('SETUSER', 'limited', 'reset', 'on', `>${password}`, ...rules);
  await redis.acl('LOG', 'RESET');
  await enter(view, 'limited');
}

async function openKey(page, name) {
  await page.getByTitle(name, exact).click();
  await page.getByRole('heading', { name, ...exact }).waitFor();
}

module.exports = { HTML, enter, openKey, switchUser };
