// The consumer groups of a stream, and the consumers and pending entries of the selected group.

import { call, record } from '../api.js';
import { button, h, table } from '../dom.js';
import { duration, integer } from '../format.js';
import { decode, showName, toByteString } from '../text.js';
import { PAGE, byId, byOffset, pager } from './pager.js';

/** @import { Reply } from '../api.js' */
/** @typedef {{ group?: Uint8Array }} Selection */

/** @param {bigint | null} value The server reports no lag if deleted messages make it uncertain. */
const count = (value) => (value === null ? 'unknown' : integer(Number(value)));
/** @param {bigint} millis Negative for an entry that no consumer owns. */
const idle = (millis) => duration(millis < 0 ? null : Number(millis) / 1000);
/** @type {(a: Uint8Array, b?: Uint8Array) => boolean} */
const isSame = (a, b) => b !== undefined && toByteString(a) === toByteString(b);
/** @type {(all: Reply[], cursor: string) => [Reply[], string]} */
const pageOf = (all, cursor) => byOffset(all.slice(Number(cursor)), cursor);

/**
 * A button that selects its row, and deselects the others of the table.
 * @type {(name: Uint8Array, selected: Uint8Array | undefined, select: (name: Uint8Array) => unknown) => HTMLElement}
 */
function choice(name, selected, select) {
  const element = button(showName(name), () => {
    element.closest('table')?.querySelectorAll('button').forEach((each) => (each.ariaPressed = String(each === element)));
    select(name);
  }, 'link');
  element.ariaPressed = String(isSame(name, selected));
  return element;
}

/** @type {(key: Uint8Array, db: number, group: Uint8Array, consumer?: Uint8Array) => Promise<HTMLElement>} */
function pendingEntries(key, db, group, consumer) {
  return pager(
    async (cursor) => byId(await call(['XPENDING', key, group, cursor, '+', PAGE + 1, ...(consumer ? [consumer] : [])], db)),
    (rows) => table(rows, 'No pending entries.', [
      ['ID', ([id]) => decode(id), 'mono'],
      ['Consumer', ([, owner]) => showName(owner), 'mono wrap'],
      ['Idle', ([, , millis]) => idle(millis), 'right'],
      ['Deliveries', ([, , , deliveries]) => count(deliveries), 'right'],
    ]));
}

/** @type {(key: Uint8Array, db: number, group: Uint8Array) => Promise<HTMLElement[]>} */
async function groupDetails(key, db, group) {
  const pending = h('section', { 'aria-label': 'Pending entries' });
  /** @type {Uint8Array | undefined} */
  let selected;
  /** @param {Uint8Array} [consumer] */
  async function select(consumer) {
    selected = consumer;
    const entries = await pendingEntries(key, db, group, consumer);
    if (selected === consumer) pending.replaceChildren(h('h3', '', `Pending entries of ${showName(consumer ?? group, 60)}`), entries);
  }
  const consumers = await pager(
    async (cursor) => pageOf(await call(['XINFO', 'CONSUMERS', key, group], db), cursor),
    (rows) => table(rows.map(record), 'No consumers.', [
      ['Consumer', (row) => choice(row.name, selected, select), 'mono wrap'],
      ['Pending', (row) => count(row.pending), 'right'],
      ['Idle', (row) => idle(row.idle), 'right'],
    ]));
  await select();
  return [h('section', { 'aria-label': 'Consumers' }, h('h3', '', `Consumers of ${showName(group, 60)}`), consumers), pending];
}

/** @type {(key: Uint8Array, db: number, selection: Selection) => Promise<HTMLElement>} */
export async function consumerGroups(key, db, selection) {
  /** @type {Record<string, Reply>[]} */
  const groups = (await call(['XINFO', 'GROUPS', key], db)).map(record);
  const details = h('div');
  /** @param {Uint8Array} group */
  async function select(group) {
    selection.group = group;
    const sections = await groupDetails(key, db, group);
    if (selection.group === group) details.replaceChildren(...sections);
  }
  const first = groups.find(({ name }) => isSame(name, selection.group)) ?? groups[0];
  if (first) await select(first.name);
  const list = await pager(
    async (cursor) => pageOf(groups, cursor),
    (rows) => table(rows, 'No consumer groups.', [
      ['Group', (row) => choice(row.name, selection.group, select), 'mono wrap'],
      ['Lag', (row) => count(row.lag), 'right'],
      ['Pending', (row) => count(row.pending), 'right'],
      ['Consumers', (row) => count(row.consumers), 'right'],
      ['Last delivered', (row) => decode(row['last-delivered-id']), 'mono right'],
    ]));
  return h('div', 'consumer-groups', h('section', { 'aria-label': 'Groups' }, list), details);
}
