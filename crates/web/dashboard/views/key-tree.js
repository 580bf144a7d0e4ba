// The tree of keys, with its sortable columns. Only the rows in view are in the DOM.

import { button, h, patch, svg } from '../dom.js';
import { bytes, duration, integer } from '../format.js';
import { secondsLeft } from '../key-scan.js';
import { treeRows } from '../prefixes.js';
import { fromByteString, showName, truncate } from '../text.js';
import { typeBadge } from './key-types.js';

/** @import { Entry } from '../key-scan.js' */
/** @import { Order, Row } from '../prefixes.js' */

const ROW_PX = 34;
/** Rows drawn beyond each edge of the view. */
const OVERSCAN = 8;
/** More than `showName` shows. */
const LABEL_BYTES_MAX = 4096;
/** @type {[Order, arrow: string][]} */
const COLUMNS = [['Name', '↑'], ['TTL', '↑'], ['Size', '↓']];

/** @param {string} id */
const label = (id) => showName(truncate(fromByteString(id.slice(0, LABEL_BYTES_MAX + 1)), LABEL_BYTES_MAX));

/** @param {Entry} entry */
function ttlText(entry) {
  const left = secondsLeft(entry);
  return left === Infinity ? 'none' : duration(left);
}

export class KeyTree {
  #columns = h('div', 'key-columns');
  #canvas = h('div');
  #viewport = h('div', { class: 'key-tree', role: 'tree', 'aria-label': 'Keys', tabindex: 0 }, this.#canvas);
  element = h('div', 'key-table', this.#columns, this.#viewport);
  /** @type {Parameters<typeof treeRows>[1]} */
  #layout = { delimiter: '', order: 'Name', expanded: new Set() };
  /** @type {Map<string, Entry>} */
  #entries = new Map();
  /** @type {Row[]} */
  #rows = [];
  /** The index of the row with the keyboard's focus. */
  #active = 0;
  #placeholder = '';
  /** @type {Entry | undefined} */
  selected;
  /** @type {Row[]} */
  drawn = [];

  /** @param {(entry: Entry) => void} onOpen */
  constructor(onOpen) {
    this.onOpen = onOpen;
    this.element.style.setProperty('--row-height', `${ROW_PX}px`);
    this.#viewport.onscroll = () => this.draw();
    this.#viewport.onkeydown = (event) => this.#press(event);
  }

  /** @type {(entries: Map<string, Entry>, delimiter: string, placeholder: string) => void} */
  show(entries, delimiter, placeholder) {
    const isFirst = !this.#rows.length;
    this.#entries = entries;
    this.#layout.delimiter = delimiter;
    this.#placeholder = placeholder;
    this.#arrange();
    // A search for a prefix should show more than that prefix.
    if (isFirst && this.#rows.length === 1 && !this.#rows[0].entry) this.#activate(0);
  }

  focus() {
    this.#viewport.focus();
    this.#moveTo(this.#active);
  }

  draw() {
    this.#canvas.style.height = `${this.#rows.length * ROW_PX}px`;
    const count = Math.ceil(innerHeight / ROW_PX) + 2 * OVERSCAN;
    const first = Math.max(0, Math.min(Math.floor(this.#viewport.scrollTop / ROW_PX) - OVERSCAN, this.#rows.length - count));
    this.#canvas.style.paddingTop = `${first * ROW_PX}px`;
    this.drawn = this.#rows.slice(first, first + count);
    patch(this.#canvas, ...this.drawn.map((row, index) => this.#row(row, first + index)),
      !this.drawn.length && h('p', 'empty', this.#placeholder));
    this.#viewport.setAttribute('aria-activedescendant', `key-row-${this.#active}`);
  }

  #arrange() {
    const active = this.#rows[this.#active];
    this.#rows = treeRows(this.#entries.values(), this.#layout);
    const moved = this.#rows.findIndex(({ id, entry }) => id === active?.id && entry === active.entry);
    if (moved >= 0 && this.#active) this.#active = moved;
    this.#active = Math.max(0, Math.min(this.#active, this.#rows.length - 1));
    patch(this.#columns, ...COLUMNS.map(([order, arrow]) => {
      const isChosen = order === this.#layout.order;
      const heading = button(h('small', '', order, isChosen && ` ${arrow}`), () => this.#sort(order), 'link');
      return Object.assign(heading, { ariaLabel: `Sort by ${order}`, ariaPressed: String(isChosen) });
    }));
    this.draw();
  }

  /** @param {Order} order */
  #sort(order) {
    this.#layout.order = order;
    this.#arrange();
    this.#moveTo(0);
  }

  /** @type {(row: Row, index: number) => HTMLElement} */
  #row({ id, start, depth, entry, entries, size, isExact }, index) {
    const attributes = {
      id: `key-row-${index}`,
      class: index === this.#active ? 'key-row active' : 'key-row',
      role: 'treeitem',
      title: entry ? label(id) : `${label(id)}*`,
      'aria-level': depth + 1,
      'aria-expanded': !entry && String(this.#layout.expanded.has(id)),
      'aria-selected': Boolean(entry) && String(entry === this.selected),
    };
    const mark = entry
      ? typeBadge(entry.type)
      : svg('svg', { class: 'icon', viewBox: '0 0 20 20', 'aria-hidden': 'true' }, svg('path', { d: 'm7 4 6 6-6 6' }));
    const element = h('div', attributes,
      h('div', 'row', ...Array.from({ length: depth }, () => h('span', 'indent')), mark,
        h('span', 'mono', label(id.slice(start))), !entry && h('span', 'muted', integer(entries.length))),
      h('span', 'muted', entry && ttlText(entry)),
      h('span', 'muted', size > 0 && !isExact && '≥ ', bytes(size || null)));
    return Object.assign(element, { onclick: () => this.#activate(index) });
  }

  /** @param {number} index Opens that key, or expands or collapses that prefix. */
  #activate(index) {
    const { id, entry } = this.#rows[index];
    this.#active = index;
    if (entry) return this.onOpen(entry);
    if (!this.#layout.expanded.delete(id)) this.#layout.expanded.add(id);
    this.#arrange();
  }

  /** @param {number} index */
  #moveTo(index) {
    this.#active = Math.max(0, Math.min(index, this.#rows.length - 1));
    const { scrollTop, clientHeight } = this.#viewport;
    const top = this.#active * ROW_PX;
    this.#viewport.scrollTop = Math.min(top, Math.max(scrollTop, top + ROW_PX - clientHeight));
    this.draw();
  }

  /** @param {KeyboardEvent} event */
  #press(event) {
    const [at, row] = [this.#active, this.#rows[this.#active]];
    if (!row || event.altKey || event.metaKey) return;
    const toggle = this.#layout.expanded.has(row.id) ? 'ArrowLeft' : 'ArrowRight';
    const page = Math.floor(this.#viewport.clientHeight / ROW_PX);
    const target = {
      ArrowUp: at - 1,
      ArrowDown: at + 1,
      ArrowLeft: row.depth ? this.#rows.findLastIndex(({ depth }, index) => index < at && depth < row.depth) : at,
      ArrowRight: row.entry ? at : at + 1,
      PageUp: at - page,
      PageDown: at + page,
      Home: 0,
      End: Infinity,
    }[event.key];
    if (['Enter', ' ', !row.entry && toggle].includes(event.key)) this.#activate(at);
    else if (target !== undefined) this.#moveTo(target);
    else return;
    event.preventDefault();
  }
}
