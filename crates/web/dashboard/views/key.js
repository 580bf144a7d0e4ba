// One key: its value, its TTL, and their editing.

import { call, pairs } from '../api.js';
import { ask, bytesField } from '../dialog.js';
import { badge, button, form, h, notice, patch, table } from '../dom.js';
import { bytes, duration, plural } from '../format.js';
import { secondsLeft } from '../key-scan.js';
import { fromByteString, showName, truncate } from '../text.js';
import { consumerGroups } from './consumer-groups.js';
import { documentView } from './document.js';
import { KEY_TYPES, callIf, typeBadge } from './key-types.js';
import { pager } from './pager.js';
import { VALUE_BYTES_MAX, jsonView, valueCell } from './value.js';

/** @import { Command } from '../api.js' */
/** @import { Entry, KeyScan } from '../key-scan.js' */
/** @import { Elements, KeyType, Row } from './key-types.js' */

/** @type {(label: string, value?: Uint8Array) => ReturnType<typeof bytesField>} */
export const elementField = (label, value) => bytesField(label, value, label === 'Value' ? 5 : 1);

const KEY_GONE = 'the key no longer exists';

export class KeyPanel {
  element = h('section', 'card key');
  #expiry = h('span');
  // The tab and the page outlast a reload or an edit.
  #tab = 0;
  #cursors = ['0'];
  #document = { path: '$' };
  /** @type {import('./consumer-groups.js').Selection} */
  #selection = {};

  /**
   * @param {Entry} entry
   * @param {KeyScan} scan
   * @param {() => void} onUpdate Called when the entry has been updated or removed.
   */
  constructor(entry, scan, onUpdate) {
    this.entry = entry;
    this.key = fromByteString(entry.id);
    this.scan = scan;
    this.db = scan.db;
    this.onUpdate = onUpdate;
    this.element.append(h('p', 'empty', 'Loading…'));
    this.#load();
  }

  /** Counts the TTL down. */
  tick() {
    const left = secondsLeft(this.entry);
    if (left === undefined) patch(this.#expiry);
    else if (left === Infinity) patch(this.#expiry, 'No expiry');
    else patch(this.#expiry, left ? `Expires in ${duration(left)}` : 'TTL elapsed');
  }

  /** @param {HTMLElement} [outcome] Shown once it is loaded. */
  async #load(outcome) {
    const { key, db, entry } = this;
    const title = h('h2', 'mono', showName(key));
    const reload = button('Reload', () => this.#load(), 'small');
    try {
      const name = await call(['TYPE', key], db);
      if (name !== entry.type) this.#cursors = ['0'];
      await this.scan.update([entry]);
      this.onUpdate();
      if (name === 'none') {
        this.element.replaceChildren(h('p', 'empty', 'The key no longer exists.'));
        return;
      }
      const type = /** @type {KeyType | undefined} */ (KEY_TYPES[name]);
      const length = type?.length ? await call([type.length, key], db).catch(() => null) : null;
      this.tick();
      this.element.replaceChildren(
        h('header', '', title, h('div', 'row',
          (type?.elements || type?.info) && button('Add', () => this.#add(type), 'small'),
          button('Set TTL', () => this.#expire(), 'small'),
          reload,
          button('Delete key', () => this.#remove('Delete', key, ['DEL', key]), 'small danger'))),
        h('div', 'row facts', typeBadge(name),
          type && length !== null && h('span', '', plural(Number(length), type.unit)),
          entry.size !== undefined && h('span', '', `${bytes(entry.size)} in memory`),
          this.#expiry, outcome),
        type ? await this.#value(type).catch(notice) : h('p', 'empty', 'This type has no viewer. Read it in the console.'));
    } catch (error) {
      this.element.replaceChildren(h('header', '', title, reload), notice(error));
    }
  }

  /** @param {KeyType} type */
  #value(type) {
    const { elements, info } = type;
    if (info) return this.#properties(info);
    if (type === KEY_TYPES['ReJSON-RL']) {
      return documentView(this.key, this.db, this.#document,
        (value, path) => this.#editor(value, (text) => ['JSON.SET', this.key, path, text, 'XX'], 'it no longer exists'));
    }
    if (!elements) return this.#string();
    if (type !== KEY_TYPES.stream) return this.#elements(elements);
    return this.#tabs({
      Messages: () => this.#elements(elements),
      'Consumer groups': () => consumerGroups(this.key, this.db, this.#selection),
    });
  }

  /** @param {Record<string, () => Promise<HTMLElement>>} tabs By title. */
  async #tabs(tabs) {
    const body = h('div');
    const buttons = Object.keys(tabs).map((title, index) => button(title, () => open(index)));
    /** @param {number} index */
    const open = async (index) => {
      this.#tab = index;
      buttons.forEach((each, at) => (each.ariaPressed = String(at === index)));
      const content = await Object.values(tabs)[index]().catch(notice);
      if (this.#tab === index) body.replaceChildren(content);
    };
    await open(this.#tab);
    return h('div', '', h('div', 'key-tabs', ...buttons), body);
  }

  /** @param {Command} command */
  async #change(command) {
    await this.#load(await call(command, this.db) ? badge('Saved', 'good') : badge('Nothing changed', 'warn'));
  }

  /**
   * Throws if the write changed nothing, so that its form keeps the input.
   * @type {(reply: unknown, reason: string) => Promise<void>}
   */
  async #saved(reply, reason) {
    if (!reply) throw new Error(`Nothing changed: ${reason}.`);
    await this.#load(badge('Saved', 'good'));
  }

  /** @param {string} command */
  async #properties(command) {
    return table(pairs(await call([command, this.key], this.db)), 'No properties.', [
      ['Property', ([name]) => name],
      ['Value', ([, value]) => value?.toLocaleString('en-US') ?? '–', 'right'],
    ]);
  }

  async #string() {
    const value = await call(['GETRANGE', this.key, 0, VALUE_BYTES_MAX], this.db);
    return this.#editor(value, (text) => ['SET', this.key, text, 'XX', 'KEEPTTL'], KEY_GONE);
  }

  /** @type {(value: Uint8Array, write: (value: Uint8Array) => Command, reason: string) => Promise<HTMLElement>} */
  async #editor(value, write, reason) {
    const field = bytesField('Value', truncate(value, VALUE_BYTES_MAX), 16);
    if (value.length > VALUE_BYTES_MAX) {
      field.input.readOnly = true;
      const warning = notice(`Only the first ${bytes(VALUE_BYTES_MAX)} are shown, so editing is off.`, 'warn');
      return h('div', 'stack padded', field.element, warning);
    }
    const outcome = h('div');
    const save = () => call(write(field.read()), this.db)
      .then((reply) => this.#saved(reply, reason)).catch((error) => patch(outcome, notice(error)));
    const editor = form('stack padded', save, field.element, outcome, h('footer', '', h('button', 'primary', 'Save')));
    // The editor holds the stored bytes. Formatted text is never written back.
    const json = jsonView(value);
    return json ? this.#tabs({ JSON: async () => json, 'Edit raw': async () => editor }) : editor;
  }

  /** @param {Elements} elements */
  #elements({ columns, read, page, ttls, cell, edit, remove }) {
    /** @type {[string, (row: Row) => Node | string, string][]} */
    const cells = columns.map((title, index) => [title, index && cell ? cell : (row) => valueCell(row[index]), 'mono wrap']);
    /** @param {Row} row */
    const actions = (row) => h('div', 'row end',
      edit && row[1].length <= VALUE_BYTES_MAX && button('Edit', () => this.#edit(columns[1], row, edit), 'link'),
      button('Remove', () => this.#remove('Remove', row[0], remove(this.key, row)), 'link danger'));
    /** @type {WeakMap<Row, string>} */
    const expiring = new WeakMap();
    /** @type {(rows: Row[]) => typeof cells} */
    const ttlColumn = (rows) => (rows.some((row) => expiring.has(row)) ? [['TTL', (row) => expiring.get(row) ?? 'none', 'right']] : []);
    return pager(
      async (cursor) => {
        const [rows, next] = page(await call(read(this.key, cursor), this.db), cursor);
        const seconds = ttls && rows.length ? await call(ttls(this.key, rows), this.db).catch(() => []) : [];
        rows.forEach((row, index) => seconds[index] >= 0 && expiring.set(row, duration(Number(seconds[index]))));
        return [rows, next];
      },
      (rows) => h('div', 'elements', table(rows, 'No elements.', [...cells, ...ttlColumn(rows), ['', actions]])),
      this.#cursors);
  }

  /** @param {KeyType} type */
  #add(type) {
    const fields = type.inputs.map((label) => elementField(label));
    ask({ title: `Add ${type.unit}`, body: fields.map((field) => field.element), verb: 'Save' }, async () => {
      const inputs = fields.map((field) => field.read());
      const reply = type.insert
        ? await call(type.insert(this.key, inputs), this.db)
        : await callIf({ exists: true }, type.add(this.key, inputs), this.db);
      await this.#saved(reply, reply === null ? KEY_GONE : `this ${type.unit} already exists`);
    });
  }

  /** @type {(label: string, row: Row, edit: Required<Elements>['edit']) => void} */
  #edit(label, row, edit) {
    const field = elementField(label, row[1]);
    const reason = `it no longer exists${label === 'Score' ? ', or already has this score' : ''}`;
    ask({ title: `Edit ${showName(row[0], 60)}`, body: [field.element], verb: 'Save' },
      async () => this.#saved(await call(edit(this.key, row, field.read()), this.db), reason));
  }

  /** @type {(verb: string, name: Uint8Array, command: Command) => void} */
  #remove(verb, name, command) {
    const body = [h('p', '', 'This cannot be undone.')];
    ask({ title: `${verb} ${showName(name, 60)}?`, body, verb, danger: true }, () => this.#change(command));
  }

  #expire() {
    const ttl = secondsLeft(this.entry);
    const seconds = h('input', { type: 'number', min: 1, value: ttl && ttl < Infinity ? ttl : '', placeholder: 'No expiry' });
    ask({ title: 'Set TTL', body: [h('label', '', 'Seconds', seconds)], verb: 'Save' },
      () => this.#change(seconds.value ? ['EXPIRE', this.key, seconds.value] : ['PERSIST', this.key]));
  }
}
