// The key browser: an incremental SCAN beside the selected key.

import { DATABASES, call, pipeline } from '../api.js';
import { ask, bytesField } from '../dialog.js';
import { badge, button, card, form, h, notice, patch, select } from '../dom.js';
import { plural } from '../format.js';
import { base64, decode, show } from '../text.js';
import { KeyPanel, elementField } from './key.js';
import { KEY_TYPES } from './key-types.js';

/** @typedef {{ key: Uint8Array, name: string, type: string }} Entry */
/** @typedef {{ db: number, filter: string[], cursor: string, found: Map<string, Entry> }} Scan */

const PAGE = 100;
/** A rare pattern in a large keyspace pauses after this many calls. */
const CALLS_MAX = 100;
/** @type {[string, string][]} */
const TYPES = Object.keys(KEY_TYPES).map((name) => [name, name]);

/** @param {Scan} scan Advanced by about a page. */
async function advance(scan) {
  /** @type {Uint8Array[]} */
  const found = [];
  for (let calls = 1; calls <= CALLS_MAX && found.length < PAGE; calls++) {
    const [cursor, page] = await call(['SCAN', scan.cursor, ...scan.filter, 'COUNT', PAGE * calls], scan.db);
    scan.cursor = decode(cursor);
    found.push(...page);
    if (scan.cursor === '0') break;
  }
  // SCAN also lists keys that the user may not read; opening one shows the error.
  const types = await pipeline(found.map((key) => ['TYPE', key]), scan.db).catch(() => []);
  found.forEach((key, index) => scan.found.set(base64(key), { key, name: show(key), type: types[index] ?? 'key' }));
}

/** @type {(db: number, onCreated: (entry: Entry) => void) => void} */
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
    if (await call(['EXISTS', key], db)) throw new Error('A key of this name exists.');
    await call(KEY_TYPES[type.value].add(key, fields.map((field) => field.read())), db);
    onCreated({ key, name: show(key), type: type.value });
  });
}

/** @returns {import('../dom.js').View} */
export function keys() {
  const db = select('Database', Array.from({ length: DATABASES }, (_, number) => [String(number), `db${number}`]));
  // A user who may not read settings gets only those.
  call(['CONFIG', 'GET', 'databases']).then(([, count]) => {
    while (db.length < Number(show(count))) db.append(h('option', { value: String(db.length) }, `db${db.length}`));
  }, () => undefined);
  const type = select('Type filter', [['', 'All types'], ...TYPES]);
  const pattern = h('input', { type: 'search', class: 'grow', placeholder: 'Text, or a pattern such as user:*' });
  pattern.ariaLabel = 'Pattern';
  const [list, detail] = [h('div'), h('div')];
  /** @type {Scan} */
  let scan;
  /** @type {Entry | undefined} */
  let selected;

  function draw() {
    const entries = [...scan.found.values()].sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
    const rows = entries.map((entry) => {
      const label = h('span', 'row', badge(entry.type, `type ${entry.type}`), h('span', 'mono', entry.name));
      return button(label, () => open(entry), entry === selected ? 'selected' : '');
    });
    const hasMore = scan.cursor !== '0';
    patch(list, card(plural(rows.length, 'key'), hasMore && 'so far',
      h('div', 'key-list', ...rows, !rows.length && h('p', 'empty', 'No keys found.')),
      hasMore && button('Scan more', more, 'more')));
  }

  /** @param {Entry} entry */
  function open(entry) {
    const [{ found }, id] = [scan, base64(entry.key)];
    selected = entry;
    found.set(id, entry);
    detail.replaceChildren(new KeyPanel(entry.key, scan.db, () => found.delete(id) && draw()).element);
    draw();
  }

  const more = () => advance(scan).then(draw, (error) => patch(list, notice(error)));

  function search() {
    const match = /[*?[]/.test(pattern.value) ? pattern.value : `*${pattern.value.replaceAll('\\', '\\\\')}*`;
    const filter = ['MATCH', match, ...(type.value ? ['TYPE', type.value] : [])];
    scan = { db: Number(db.value), filter, cursor: '0', found: new Map() };
    patch(list, h('section', 'card', h('p', 'empty', 'Scanning…')));
    detail.replaceChildren(h('section', 'card', h('p', 'empty', 'Select a key to view or edit it.')));
    more();
  }

  db.onchange = type.onchange = search;
  search();
  const add = button('New key', () => create(scan.db, open), 'primary');
  const toolbar = form('row toolbar', search, db, type, pattern, h('button', '', 'Search'), add);
  return { element: h('div', 'stack', toolbar, h('div', 'browser', list, detail)) };
}
