// A JSON document, or the part that a path selects. Its text is never printed from parsed values, so numbers stay exact.

import { call, pipeline } from '../api.js';
import { form, h, notice } from '../dom.js';
import { plural } from '../format.js';
import { loadContext } from '../save.js';
import { decode, showName } from '../text.js';
import { PAGE } from './pager.js';
import { VALUE_BYTES_MAX, jsonView } from './value.js';

/** The server reports a value's memory and not the length of its text. A value that takes more is not fetched. */
const MEMORY_BYTES_MAX = 8 * VALUE_BYTES_MAX;

/** An index, a slice, a filter, a wildcard or a descent: after a change, the path may select another value. */
const POSITIONAL = /\[(?!['"])|\*|\.\./;
const SHIFTED = 'Not saved: the document has changed, so this path may now select another value.';

/**
 * The path of the value within which a positional path selects: its leading member names, unless a filter refers to the root.
 * @type {(path: string) => string}
 */
const container = (path) => (path.includes('$', 1) ? '$' : /^\$(\.\w+(?=[.[]))*/.exec(path)?.[0] ?? '$');

/** @type {(matches: Uint8Array) => number} Takes the reply of JSON.GET. */
const count = (matches) => JSON.parse(decode(matches)).length;

/** @param {Uint8Array} matches */
function onlyMatch(matches) {
  const found = count(matches);
  if (found === 1) return matches.subarray(1, -1);
  throw new Error(`Not saved: ${found ? 'this path now matches several values' : 'it no longer exists'}.`);
}

/**
 * Describes a value that is too large to show, so that the user can choose a path into it.
 * @type {(key: Uint8Array, db: number, path: string) => Promise<string>}
 */
async function outline(key, db, path) {
  const [[members], [elements]] = await pipeline([['JSON.OBJLEN', key, path], ['JSON.ARRLEN', key, path]], db);
  if (elements) return `It has ${plural(Number(elements), 'element')}.`;
  if (!members) return '';
  if (members > PAGE) return `It has ${plural(Number(members), 'member')}.`;
  /** @type {Uint8Array[][]} */
  const [names] = await call(['JSON.OBJKEYS', key, path], db);
  return `Its members: ${names.map((name) => showName(name, 60)).join(', ')}`;
}

/**
 * @param {Uint8Array} key
 * @param {number} db
 * @param {{ path: string }} state Updated in place.
 * @param {(target: import('./editor.js').Target, path: string) => Promise<HTMLElement>} editor Shows the only match of a path.
 * @param {() => void} onShown Called when another path is shown.
 */
export async function documentView(key, db, state, editor, onShown) {
  const input = h('input', { class: 'mono grow', value: state.path, 'aria-label': 'JSONPath', spellcheck: 'false' });
  const body = h('div');
  const typedPath = () => input.value.trim() || '$';
  /** @type {(path: string, value: Uint8Array) => import('../api.js').Command} */
  function write(path, value) {
    if (typedPath() === path) return ['JSON.SET', key, path, value, 'XX'];
    throw new Error(`Not saved: this is the text of ${path}. Enter that path again, or press Show to load ${typedPath()}.`);
  }
  /** @param {string} path */
  async function read(path) {
    if (!path.startsWith('$')) throw new Error('A path starts with $, as in $.items[0].');
    /** @type {bigint[]} */
    const sizes = await call(['JSON.DEBUG', 'MEMORY', key, path], db);
    if (!sizes.length) return h('p', 'empty', 'Nothing matches this path.');
    const fits = sizes.reduce((sum, size) => sum + size) <= MEMORY_BYTES_MAX;
    const shifts = fits && sizes.length === 1 && POSITIONAL.test(path);
    const context = shifts ? await loadContext(['JSON.GET', key, container(path)], db) : undefined;
    const matches = fits && await call(['JSON.GET', key, path], db);
    if (matches === null) throw new Error('The key no longer exists.');
    if (!matches || matches.length > VALUE_BYTES_MAX) {
      const facts = sizes.length === 1 ? await outline(key, db, path) : '';
      return h('div', 'padded', notice(`This is too large to show; enter a narrower path. ${facts}`, 'warn'));
    }
    if (sizes.length === 1 && count(matches) === 1) {
      const part = { read: ['JSON.GET', key, path], loaded: matches, context, shifted: shifts ? SHIFTED : undefined };
      return editor({ ...part, unwrap: onlyMatch, write: (value) => write(path, value) }, path);
    }
    return h('div', 'padded', jsonView(matches) ?? h('pre', 'mono', decode(matches)));
  }
  async function show() {
    const path = state.path = typedPath();
    const content = await read(path).catch((error) => h('div', 'padded', notice(error)));
    if (state.path === path) body.replaceChildren(content);
    onShown();
  }
  await show();
  return h('div', '', form('row json-path', show, input, h('button', '', 'Show')), body);
}
