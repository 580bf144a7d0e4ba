// The result of one search: runs the scan, and shows its keys and how much of the database they cover.

import { call } from '../api.js';
import { button, h, notice, patch } from '../dom.js';
import { integer, plural } from '../format.js';
import { secondsLeft } from '../key-scan.js';
import { KeyTree } from './key-tree.js';

/** @import { Entry, KeyScan } from '../key-scan.js' */

/** The scan pauses whenever it has found this many more keys. */
const RUN_KEYS = 10_000;
const REDRAW_MS = 400;

export class KeyList {
  #title = h('h2');
  #notices = h('div');
  #footer = h('footer');
  #isRunning = false;
  #isStopping = false;
  /** @type {unknown} */
  #failure;
  /** @type {number | undefined} Of the database, if the user may run DBSIZE. */
  #total;

  /**
   * @param {KeyScan} scan
   * @param {HTMLSelectElement} delimiter
   * @param {(entry: Entry) => void} onOpen
   */
  constructor(scan, delimiter, onOpen) {
    this.scan = scan;
    this.delimiter = delimiter;
    this.tree = new KeyTree(onOpen);
    this.element = h('section', 'card key-list',
      h('header', '', this.#title, delimiter), this.#notices, this.tree.element, this.#footer);
    this.#run();
  }

  draw() {
    const { entries, isDone, isFull, dropped, deniedCommands, deniedKeys, skipsDetails, progress } = this.scan;
    const empty = isDone ? 'No keys found.' : 'No keys found so far.';
    this.tree.show(entries, this.delimiter.value, this.#isRunning ? 'Scanning…' : empty);
    this.element.ariaBusy = String(this.#isRunning);
    patch(this.#title, plural(entries.size, 'key'), !isDone && ' so far');
    const warnings = [
      deniedCommands.size > 0 && `Some details are missing: you may not run ${[...deniedCommands].join(', ')}.`,
      deniedKeys > 0 && 'You may not read some of these keys.',
      skipsDetails && 'Search for those that you may read to see their types, TTLs and sizes.',
      isFull && !isDone && 'The list is full. Narrow the search, or replace these keys with the next ones.',
    ].filter(Boolean);
    patch(this.#notices, Boolean(this.#failure) && notice(this.#failure), warnings.length > 0 && notice(warnings.join(' '), 'warn'));
    const more = this.#isRunning
      ? button('Stop', () => (this.#isStopping = true), 'small')
      : button(isFull ? 'Next keys' : 'Scan more', () => this.#run(), 'small');
    patch(this.#footer,
      h('div', { class: 'grow', role: 'status' }, h('p', '', this.#coverage()),
        dropped > 0 && h('p', '', `The first ${integer(dropped)} are no longer listed.`),
        (!isDone || dropped > 0) && h('p', '', 'Counts and sizes cover listed keys only.'),
        !isDone && h('progress', { value: progress, 'aria-label': 'Hash slots scanned' })),
      !isDone && more);
  }

  /** Counts TTLs down. A key in view whose TTL has elapsed is read again, because a client may have extended it. */
  async tick() {
    this.tree.draw();
    const due = this.tree.drawn.flatMap(({ entry }) => (entry && secondsLeft(entry) === 0 ? [entry] : []));
    if (!due.length) return;
    await this.scan.update(due);
    this.draw();
  }

  #coverage() {
    const { entries, dropped, db, filter, isDone, progress } = this.scan;
    if (isDone) return `Scanned all of db${db}.`;
    const found = entries.size + dropped;
    // SCAN does not report how many keys a filter has skipped.
    if (filter.length || !this.#total || found > this.#total) return `Scanned ${Math.floor(progress * 100)} % of the hash slots.`;
    return `Scanned ${integer(found)} of ${plural(this.#total, 'key')}.`;
  }

  async #run() {
    const { scan } = this;
    if (scan.isFull) scan.dropEntries();
    [this.#isRunning, this.#isStopping, this.#failure] = [true, false, undefined];
    this.draw();
    this.#total = await call(['DBSIZE'], scan.db).then(Number, () => undefined);
    const goal = scan.entries.size + RUN_KEYS;
    let drawAt = 0;
    try {
      // Another search or page detaches the element.
      while (this.element.isConnected && !this.#isStopping && !scan.isDone && !scan.isFull && scan.entries.size < goal) {
        await scan.step();
        if (performance.now() < drawAt) continue;
        this.draw();
        drawAt = performance.now() + REDRAW_MS;
      }
    } catch (error) {
      this.#failure = error;
    }
    this.#isRunning = false;
    this.draw();
  }
}
