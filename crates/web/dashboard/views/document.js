// A JSON document, or the part that a path selects. Its text is never printed from parsed values, so numbers stay exact.

import { call, pipeline } from '../api.js';
import { form, h, notice } from '../dom.js';
import { plural } from '../format.js';
import { decode, showName } from '../text.js';
import { PAGE } from './pager.js';
import { VALUE_BYTES_MAX, jsonView } from './value.js';

/** The server reports a value's memory and not the length of its text. A value that takes more is not fetched. */
const MEMORY_BYTES_MAX = 8 * VALUE_BYTES_MAX;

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
 * @param {(value: Uint8Array, path: string) => Promise<HTMLElement>} editor Shows the only match of a path.
 */
export async function documentView(key, db, state, editor) {
  const input = h('input', { class: 'mono grow', value: state.path, 'aria-label': 'JSONPath', spellcheck: 'false' });
  const body = h('div');
  /** @param {string} path */
  async function read(path) {
    if (!path.startsWith('$')) throw new Error('A path starts with $, as in $.items[0].');
    /** @type {bigint[]} */
    const sizes = await call(['JSON.DEBUG', 'MEMORY', key, path], db);
    if (!sizes.length) return h('p', 'empty', 'Nothing matches this path.');
    const matches = sizes.reduce((sum, size) => sum + size) <= MEMORY_BYTES_MAX && await call(['JSON.GET', key, path], db);
    if (matches === null) throw new Error('The key no longer exists.');
    if (!matches || matches.length > VALUE_BYTES_MAX) {
      const facts = sizes.length === 1 ? await outline(key, db, path) : '';
      return h('div', 'padded', notice(`This is too large to show; enter a narrower path. ${facts}`, 'warn'));
    }
    if (JSON.parse(decode(matches)).length === 1) return editor(matches.subarray(1, -1), path);
    return h('div', 'padded', jsonView(matches) ?? h('pre', 'mono', decode(matches)));
  }
  async function show() {
    const path = state.path = input.value.trim() || '$';
    const content = await read(path).catch((error) => h('div', 'padded', notice(error)));
    if (state.path === path) body.replaceChildren(content);
  }
  await show();
  return h('div', '', form('row json-path', show, input, h('button', '', 'Show')), body);
}
