// One key: its value, its TTL, and their editing.

import { call, pairs } from '../api.js';
import { ask, bytesField } from '../dialog.js';
import { badge, button, h, notice, patch, table } from '../dom.js';
import { bytes, duration, plural } from '../format.js';
import { secondsLeft } from '../key-scan.js';
import { loadContext, save } from '../save.js';
import { fromByteString, showName, truncate } from '../text.js';
import { consumerGroups } from './consumer-groups.js';
import { documentView } from './document.js';
import { drafts, editInDialog, editor, unchanged, unsavedText } from './editor.js';
import { KEY_TYPES, hasType, typeBadge } from './key-types.js';
import { pager } from './pager.js';
import { VALUE_BYTES_MAX, jsonView, valueCell } from './value.js';

/** @import { Command } from '../api.js' */
/** @import { Entry, KeyScan } from '../key-scan.js' */
/** @import { Check, Context } from '../save.js' */
/** @import { Owner, Target } from './editor.js' */
/** @import { Elements, KeyType, Row } from './key-types.js' */

/** @type {(label: string, value?: Uint8Array) => ReturnType<typeof bytesField>} */
export const elementField = (label, value) => bytesField(label, value, label === 'Value' ? 5 : 1);

/** @param {unknown} reply Of a write, which is 0 if that changed nothing. */
const outcomeOf = (reply) => (reply ? badge('Saved', 'good') : badge('Nothing changed', 'warn'));

export class KeyPanel {
  element = h('section', 'card key');
  #expiry = h('span');
  /** Of the last write, until the user does anything else. */
  #outcome = h('span');
  #unsaved = h('div');
  /** The reply of TYPE for the value that is shown. */
  #typeName = 'none';
  // The tab and the page outlast a reload or an edit.
  #tab = 0;
  #cursors = ['0'];
  #document = { path: '$' };
  /** @type {import('./consumer-groups.js').Selection} */
  #selection = {};
  /** @type {Owner} */
  #owner = {
    save: (write, check) => this.#save([write], [check]),
    showSaved: () => this.#load(outcomeOf(true)),
    reload: () => this.#load(),
  };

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
    /** The id of a draft is this and the JSONPath, if it has one. */
    this.draftPrefix = JSON.stringify([this.db, entry.id]);
    this.element.oninput = this.element.onclick = () => patch(this.#outcome);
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
        this.element.replaceChildren(h('p', 'empty', 'The key no longer exists.'), this.#unsaved);
        return;
      }
      const type = /** @type {KeyType | undefined} */ (KEY_TYPES[name]);
      const length = type?.length ? await call([type.length, key], db).catch(() => null) : null;
      const value = type ? await this.#value(type).catch(notice) : h('p', 'empty', 'This type has no viewer. Read it in the console.');
      this.#typeName = name;
      this.tick();
      patch(this.#outcome, outcome);
      this.element.replaceChildren(
        h('header', '', title, h('div', 'row',
          (type?.elements || type?.info) && button('Add', () => this.#add(type), 'small'),
          button('Set TTL', () => this.#expire(), 'small'),
          reload,
          button('Delete key', () => this.#remove('Delete', key, () => this.#delete()), 'small danger'))),
        h('div', 'row facts', typeBadge(name),
          type && length !== null && h('span', '', plural(Number(length), type.unit)),
          entry.size !== undefined && h('span', '', `${bytes(entry.size)} in memory`),
          this.#expiry, this.#outcome),
        value, this.#unsaved);
    } catch (error) {
      this.element.replaceChildren(h('header', '', title, reload), notice(error), this.#unsaved);
    } finally {
      this.#showUnsaved();
    }
  }

  #draftIds() {
    return [...drafts.keys()].filter((id) => id.startsWith(this.draftPrefix));
  }

  /** Shows the key's drafts that are not in its editor. */
  #showUnsaved() {
    const edited = this.element.querySelector('[data-draft]')?.getAttribute('data-draft');
    this.#unsaved.replaceChildren(...this.#draftIds().filter((id) => id !== edited).map((id) => {
      const path = id.slice(this.draftPrefix.length);
      return unsavedText(id, path ? `Unsaved text of ${path}` : 'Unsaved text');
    }));
  }

  async #delete() {
    const reply = await this.#save([['DEL', this.key]], []);
    for (const id of this.#draftIds()) drafts.delete(id);
    return reply;
  }

  /** @param {KeyType} type */
  #value(type) {
    const { elements, info } = type;
    if (info) return this.#properties(info);
    if (type === KEY_TYPES['ReJSON-RL']) {
      return documentView(this.key, this.db, this.#document, (target, path) => this.#editor(target, path), () => this.#showUnsaved());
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

  /**
   * Writes if the key still has the type that is shown, and the checks pass.
   * @type {(writes: Command[], checks: Check[]) => Promise<unknown>}
   */
  #save(writes, checks) {
    const { db, key } = this;
    // The indexes of a list shift when other clients push or pop.
    const needsAtomicity = this.#typeName === 'list' && checks.length > 0;
    return save({ db, key, checks: [hasType(key, this.#typeName), ...checks], writes, needsAtomicity });
  }

  /** @param {string} command */
  async #properties(command) {
    return table(pairs(await call([command, this.key], this.db)), 'No properties.', [
      ['Property', ([name]) => name],
      ['Value', ([, value]) => value?.toLocaleString('en-US') ?? '–', 'right'],
    ]);
  }

  async #string() {
    const read = ['GETRANGE', this.key, 0, VALUE_BYTES_MAX];
    const loaded = await call(read, this.db);
    return this.#editor({ read, loaded, write: (value, old) => ['SET', this.key, value, 'IFEQ', old, 'KEEPTTL'] });
  }

  /** @type {(target: Target, path?: string) => Promise<HTMLElement>} */
  async #editor(target, path = '') {
    const value = target.unwrap?.(target.loaded) ?? target.loaded;
    if (value.length > VALUE_BYTES_MAX) {
      const field = bytesField('Value', truncate(value, VALUE_BYTES_MAX), 16);
      field.input.readOnly = true;
      const warning = notice(`Only the first ${bytes(VALUE_BYTES_MAX)} are shown, so editing is off.`, 'warn');
      return h('div', 'stack padded', field.element, warning);
    }
    const id = this.draftPrefix + path;
    const raw = editor(id, value, target, this.#owner);
    if (drafts.has(id)) this.#tab = 1;
    // The editor holds the stored bytes. Formatted text is never written back.
    const json = jsonView(value);
    const modified = h('p', 'row muted', badge('Modified', 'warn'), 'This is the stored value. Your text is under Edit raw.');
    const formatted = async () => h('div', 'stack', drafts.has(id) && modified, json);
    const view = json ? await this.#tabs({ JSON: formatted, 'Edit raw': async () => raw }) : raw;
    view.dataset.draft = id;
    return view;
  }

  /** @param {Elements} elements */
  #elements({ columns, read, page, ttls, cell, edit, shifted, remove }) {
    /** @type {Context | undefined} Of the page that is shown. */
    let context;
    /** @type {[string, (row: Row) => Node | string, string][]} */
    const cells = columns.map((title, index) => [title, index && cell ? cell : (row) => valueCell(row[index]), 'mono wrap']);
    /** @param {Row} row */
    const actions = (row) => {
      const [{ key }, [name, loaded]] = [this, row];
      /** @type {Target | undefined} */
      const target = edit && { read: [edit.get, key, name], loaded, context, shifted, write: (value) => edit.set(key, name, value) };
      const checks = target ? [unchanged(target)] : [];
      return h('div', 'row end',
        target && loaded.length <= VALUE_BYTES_MAX && button('Edit', () => this.#edit(name, columns[1], target), 'link'),
        button('Remove', () => this.#remove('Remove', name, () => this.#save(remove(key, row), checks)), 'link danger'));
    };
    /** @type {WeakMap<Row, string>} */
    const expiring = new WeakMap();
    /** @type {(rows: Row[]) => typeof cells} */
    const ttlColumn = (rows) => (rows.some((row) => expiring.has(row)) ? [['TTL', (row) => expiring.get(row) ?? 'none', 'right']] : []);
    return pager(
      async (cursor) => {
        const before = shifted ? await loadContext(read(this.key, cursor), this.db) : undefined;
        const [rows, next] = page(await call(read(this.key, cursor), this.db), cursor);
        const seconds = ttls && rows.length ? await call(ttls(this.key, rows), this.db).catch(() => []) : [];
        rows.forEach((row, index) => seconds[index] >= 0 && expiring.set(row, duration(Number(seconds[index]))));
        context = before;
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
      const explain = () => new Error(`Not saved: this ${type.unit} already exists.`);
      const checks = type.taken ? [{ read: type.taken(this.key, inputs), expected: '0', explain }] : [];
      if (!(await this.#save([type.add(this.key, inputs)], checks))) throw explain();
      await this.#owner.showSaved();
    });
  }

  /** @type {(name: Uint8Array, label: string, target: Target) => void} */
  #edit(name, label, target) {
    // A copy, because Overwrite changes what it expects.
    editInDialog(`Edit ${showName(name, 60)}`, elementField(label, target.loaded), { ...target }, this.#owner);
  }

  /** @type {(verb: string, name: Uint8Array, write: () => Promise<unknown>) => void} */
  #remove(verb, name, write) {
    const body = [h('p', '', 'This cannot be undone.')];
    ask({ title: `${verb} ${showName(name, 60)}?`, body, verb, danger: true }, async () => this.#load(outcomeOf(await write())));
  }

  #expire() {
    const ttl = secondsLeft(this.entry);
    const seconds = h('input', { type: 'number', min: 1, value: ttl && ttl < Infinity ? ttl : '', placeholder: 'No expiry' });
    ask({ title: 'Set TTL', body: [h('label', '', 'Seconds', seconds)], verb: 'Save' }, async () => {
      const reply = await call(seconds.value ? ['EXPIRE', this.key, seconds.value] : ['PERSIST', this.key], this.db);
      // The value is not loaded again: its editor stays even if the key has gone.
      await this.scan.update([this.entry]);
      this.onUpdate();
      this.tick();
      patch(this.#outcome, reply ? badge('TTL changed', 'good') : outcomeOf(reply));
    });
  }
}
