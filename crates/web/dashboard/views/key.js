// One key: its value, its TTL, and their editing.

import { call, pipeline } from '../api.js';
import { ask, bytesField } from '../dialog.js';
import { badge, button, form, h, notice, patch, table } from '../dom.js';
import { bytes, duration, plural } from '../format.js';
import { show } from '../text.js';
import { KEY_TYPES } from './key-types.js';

/** @import { Command } from '../api.js' */
/** @import { Elements, KeyType, Row } from './key-types.js' */

const STRING_BYTES_MAX = 256 * 1024;

/** @type {(label: string, value?: Uint8Array) => ReturnType<typeof bytesField>} */
export const elementField = (label, value) => bytesField(label, value, label === 'Value' ? 5 : 1);

export class KeyPanel {
  element = h('section', 'card key');

  /**
   * @param {Uint8Array} key
   * @param {number} db
   * @param {() => void} onGone Called when the key turns out not to exist.
   */
  constructor(key, db, onGone) {
    this.key = key;
    this.db = db;
    this.onGone = onGone;
    this.#load();
  }

  /** @param {string} [message] Shown once it is loaded. */
  async #load(message) {
    const { key, db } = this;
    try {
      const [name, ttl] = await pipeline([['TYPE', key], ['TTL', key]], db);
      if (name === 'none') {
        this.element.replaceChildren(h('p', 'empty', 'The key no longer exists.'));
        this.onGone();
        return;
      }
      const type = KEY_TYPES[name];
      const length = Number(await call([type.length, key], db));
      this.element.replaceChildren(
        h('header', '', h('h2', 'mono wrap', show(key)), h('div', 'row',
          type.elements && button('Add', () => this.#add(type), 'small'),
          button('Set TTL', () => this.#expire(ttl), 'small'),
          button('Reload', () => this.#load(), 'small'),
          button('Delete key', () => this.#remove('Delete', key, ['DEL', key]), 'small danger'))),
        h('div', 'row facts', badge(name, `type ${name}`), h('span', '', plural(length, type.unit)),
          h('span', '', ttl < 0 ? 'No expiry' : `Expires in ${duration(Number(ttl))}`),
          message && badge(message, 'good')),
        await (type.elements ? this.#elements(type.elements) : this.#string()));
    } catch (error) {
      this.element.replaceChildren(notice(error));
    }
  }

  /** @param {Command} command */
  async #change(command) {
    await call(command, this.db);
    await this.#load('Saved');
  }

  async #string() {
    const value = await call(['GETRANGE', this.key, 0, STRING_BYTES_MAX], this.db);
    const field = bytesField('Value', value, 16);
    if (value.length > STRING_BYTES_MAX) {
      field.input.readOnly = true;
      const warning = notice(`Only the first ${bytes(STRING_BYTES_MAX)} are shown, so editing is off.`, 'warn');
      return h('div', 'stack padded', field.element, warning);
    }
    const outcome = h('div');
    const save = () =>
      this.#change(['SET', this.key, field.read(), 'XX', 'KEEPTTL']).catch((error) => patch(outcome, notice(error)));
    return form('stack padded', save, field.element, outcome, h('footer', '', h('button', 'primary', 'Save')));
  }

  /** @param {Elements} elements */
  async #elements({ columns, read, page, edit, remove }) {
    const list = h('div');
    /** @type {[string, (row: Row) => string, string][]} */
    const cells = columns.map((title, index) => [title, (row) => show(row[index]), 'mono wrap']);
    /** @param {Row} row */
    const actions = (row) => h('div', 'row end',
      edit && button('Edit', () => this.#edit(columns[1], row, edit), 'link'),
      button('Remove', () => this.#remove('Remove', row[0], remove(this.key, row)), 'link danger'));
    /** @type {(known: Row[], cursor: string) => Promise<void>} */
    const extend = async (known, cursor) => {
      const [found, next] = page(await call(read(this.key, cursor), this.db), cursor);
      const rows = known.concat(found);
      const more = () => extend(rows, next).catch((error) => patch(list, notice(error)));
      patch(list, table(rows, 'No elements.', [...cells, ['', actions]]), next !== '0' && button('Load more', more, 'more'));
    };
    await extend([], '0');
    return list;
  }

  /** @param {KeyType} type */
  #add(type) {
    const fields = type.inputs.map((label) => elementField(label));
    ask({ title: `Add ${type.unit}`, body: fields.map((field) => field.element), verb: 'Save' },
      () => this.#change(type.add(this.key, fields.map((field) => field.read()))));
  }

  /** @type {(label: string, row: Row, edit: Required<Elements>['edit']) => void} */
  #edit(label, row, edit) {
    const field = elementField(label, row[1]);
    ask({ title: `Edit ${show(row[0], 60)}`, body: [field.element], verb: 'Save' },
      () => this.#change(edit(this.key, row, field.read())));
  }

  /** @type {(verb: string, name: Uint8Array, command: Command) => void} */
  #remove(verb, name, command) {
    const body = [h('p', '', 'This cannot be undone.')];
    ask({ title: `${verb} ${show(name, 60)}?`, body, verb, danger: true }, () => this.#change(command));
  }

  /** @param {bigint} ttl */
  #expire(ttl) {
    const seconds = h('input', { type: 'number', min: 1, value: ttl > 0 ? String(ttl) : '', placeholder: 'No expiry' });
    ask({ title: 'Set TTL', body: [h('label', '', 'Seconds', seconds)], verb: 'Save' },
      () => this.#change(seconds.value ? ['EXPIRE', this.key, seconds.value] : ['PERSIST', this.key]));
  }
}
