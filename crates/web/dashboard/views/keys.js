// The key browser: a search, its keys, and the selected key.

import { attempt } from '../api.js';
import { ask, bytesField } from '../dialog.js';
import { button, form, h, select } from '../dom.js';
import { KeyScan } from '../key-scan.js';
import { save } from '../save.js';
import { decode, encode, escapeBytes, fromByteString, showName, toByteString, unescapeBytes } from '../text.js';
import { KeyPanel, elementField } from './key.js';
import { KeyList } from './key-list.js';
import { KEY_TYPES, hasType, typeLabel } from './key-types.js';

/** The range of the setting `databases`. */
const [DATABASES_MIN, DATABASES_MAX] = [16, 256];
/** @type {[string, string][]} */
const TYPES = Object.keys(KEY_TYPES).map((name) => [name, typeLabel(name)]);
/** @type {[string, string][]} */
const DELIMITERS = [...':/.|_-', ''].map((each) => [each, each ? `Group by ${each}` : 'Flat list']);

async function countDatabases() {
  const [setting] = await attempt([['CONFIG', 'GET', 'databases']]);
  if (Array.isArray(setting)) return Number(decode(setting[1]));
  // Without that permission, a binary search with SELECT. One probe suffices for the default.
  let [least, most] = [DATABASES_MIN, DATABASES_MAX];
  for (let probe = least; least < most; probe = (least + most) >> 1) {
    const [reply] = await attempt([['SELECT', probe]]);
    if (reply === 'OK') least = probe + 1;
    else most = probe;
  }
  return least;
}

/** @param {string} search A glob pattern, or else a part of a name. In double quotes it is never a pattern, and takes escapes. */
function patternOf(search) {
  const quoted = /^"(.+)"$/s.exec(search);
  if (!quoted && /[*?[]/.test(search)) return search;
  const part = toByteString(quoted ? unescapeBytes(quoted[1]) : encode(search));
  return fromByteString(`*${part.replace(/[*?[\\]/g, '\\$&')}*`);
}

/** @type {(db: number, onCreated: (key: Uint8Array) => void) => void} */
function create(db, onCreated) {
  const [name, type, inputs] = [bytesField('Name'), select('Type', TYPES), h('div', 'stack')];
  /** @type {ReturnType<typeof bytesField>[]} */
  let fields = [];
  function showFields() {
    fields = KEY_TYPES[type.value].inputs.map((label) => elementField(label));
    inputs.replaceChildren(...fields.map((field) => field.element));
  }
  type.onchange = showFields;
  showFields();
  ask({ title: 'New key', body: [name.element, h('label', '', 'Type', type), inputs], verb: 'Create' }, async () => {
    const key = name.read();
    const command = KEY_TYPES[type.value].add(key, fields.map((field) => field.read()));
    await save({ db, key, checks: [hasType(key, 'none')], writes: [command] });
    onCreated(key);
  });
}

/** @param {Uint8Array} key Of database 0. The link opens it on this page. */
export const keyLink = (key) => h('a', { href: `#keys?${new URLSearchParams({ key: escapeBytes(key) })}` }, showName(key));

/** @type {(parameters: URLSearchParams) => import('../dom.js').View} */
export function keys(parameters) {
  const db = select('Database', Array.from({ length: DATABASES_MIN }, (_, number) => [String(number), `db${number}`]));
  // If the node does not respond, the scan reports that.
  countDatabases().then((count) => {
    while (db.length < count) db.append(h('option', { value: String(db.length) }, `db${db.length}`));
  }, () => undefined);
  const type = select('Type filter', [['', 'All types'], ...TYPES]);
  const pattern = h('input', { type: 'search', class: 'grow', placeholder: 'Text, or a pattern such as user:*' });
  pattern.ariaLabel = 'Pattern';
  const delimiter = select('Grouping', DELIMITERS);
  const [browser, detail] = [h('div', 'browser'), h('div', 'key-detail')];
  /** @type {KeyList} */
  let list;
  /** @type {KeyPanel | undefined} */
  let panel;

  /** @param {import('../key-scan.js').Entry} entry */
  function open(entry) {
    list.tree.selected = entry;
    list.tree.draw();
    panel = new KeyPanel(entry, list.scan, () => list.draw());
    const back = button('← All keys', () => {
      browser.classList.remove('opened');
      list.tree.focus();
    }, 'link back');
    detail.replaceChildren(back, panel.element);
    browser.classList.add('opened');
    // On a wide screen the button is hidden, and the tree keeps the focus.
    back.focus();
  }

  function search() {
    const filter = [...(pattern.value ? ['MATCH', patternOf(pattern.value)] : []), ...(type.value ? ['TYPE', type.value] : [])];
    list = new KeyList(new KeyScan(Number(db.value), filter, { name: pattern.value, type: type.value }), delimiter, open);
    panel = undefined;
    detail.replaceChildren(h('section', 'card', h('p', 'empty', 'Select a key to view or edit it.')));
    browser.classList.remove('opened');
    browser.replaceChildren(list.element, detail);
  }

  async function refresh() {
    await list.tick();
    panel?.tick();
  }

  db.onchange = type.onchange = search;
  delimiter.onchange = () => list.draw();
  search();
  const linked = parameters.get('key');
  if (linked !== null) open({ id: toByteString(unescapeBytes(linked)) });
  const add = button('New key', () => create(list.scan.db, (key) => open(list.scan.entryOf(key))), 'primary');
  const toolbar = form('row toolbar', search, db, type, pattern, h('button', '', 'Search'), add);
  return { element: h('div', 'stack', toolbar, browser), refresh };
}
