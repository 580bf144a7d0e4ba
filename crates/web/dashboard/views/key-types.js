// The commands that read and edit each type of value. A write keeps TTLs. One that adds or removes returns 0 if it changed nothing.

import { pairs } from '../api.js';
import { badge } from '../dom.js';
import { decode, encode } from '../text.js';
import { PAGE, byId, byOffset } from './pager.js';
import { fieldsCell } from './value.js';

/** @import { Command, Reply } from '../api.js' */
/** @import { Check } from '../save.js' */
/** @typedef {Uint8Array} Bytes */
/** @typedef {Bytes[]} Row */
/**
 * @typedef {object} KeyType
 * @property {string} [label] Shown instead of the reply of TYPE.
 * @property {string} [length] The command that returns its length.
 * @property {string} unit What the length counts.
 * @property {string[]} inputs What a new element consists of.
 * @property {(key: Bytes, inputs: Row) => Command} add
 * @property {(key: Bytes, inputs: Row) => Command} [taken] Counts the elements that `add` would overwrite.
 * @property {Elements} [elements]
 * @property {string} [info] The command that returns its properties, if its elements cannot be listed.
 */
/**
 * @typedef {object} Elements
 * @property {string[]} columns
 * @property {(key: Bytes, cursor: string) => Command} read The cursor starts and ends as "0".
 * @property {(reply: Reply, cursor: string) => [rows: Row[], next: string]} page
 * @property {(key: Bytes, rows: Row[]) => Command} [ttls] Reads the TTL of each row, in seconds.
 * @property {(row: Row) => Node} [cell] Draws the second column, if that is not a single value.
 * @property {(key: Bytes, row: Row) => Command[]} remove
 * @property {{ get: string, set: (key: Bytes, name: Bytes, value: Bytes) => Command }} [edit] Reads and writes the second column.
 * @property {string} [shifted] If rows are known only by their positions, the error once their page has changed.
 */

const ARRAY_INDEX_MAX = String(2n ** 64n - 2n);

/** @type {Record<string, KeyType>} */
export const KEY_TYPES = {
  string: { length: 'STRLEN', unit: 'byte', inputs: ['Value'], add: (key, [value]) => ['SET', key, value, 'NX'] },
  hash: {
    length: 'HLEN',
    unit: 'field',
    inputs: ['Field', 'Value'],
    add: (key, inputs) => ['HSETNX', key, ...inputs],
    elements: {
      columns: ['Field', 'Value'],
      read: (key, cursor) => ['HSCAN', key, cursor, 'COUNT', PAGE],
      page: ([next, items]) => [pairs(items), decode(next)],
      ttls: (key, rows) => ['HTTL', key, 'FIELDS', rows.length, ...rows.map(([field]) => field)],
      edit: { get: 'HGET', set: (key, field, value) => ['HSETEX', key, 'FXX', 'KEEPTTL', 'FIELDS', 1, field, value] },
      remove: (key, [field]) => [['HDEL', key, field]],
    },
  },
  list: {
    length: 'LLEN',
    unit: 'element',
    inputs: ['Value'],
    add: (key, inputs) => ['RPUSH', key, ...inputs],
    elements: {
      columns: ['Index', 'Value'],
      read: (key, cursor) => ['LRANGE', key, cursor, Number(cursor) + PAGE],
      page: (/** @type {Bytes[]} */ items, cursor) =>
        byOffset(items.map((item, index) => [encode(String(Number(cursor) + index)), item]), cursor),
      edit: { get: 'LINDEX', set: (key, index, value) => ['LSET', key, index, value] },
      shifted: 'Not saved: the list has changed, so this index may now hold another element.',
      remove(key, [index]) {
        const tombstone = crypto.getRandomValues(new Uint8Array(16));
        return [['LSET', key, index, tombstone], ['LREM', key, 1, tombstone]];
      },
    },
  },
  set: {
    length: 'SCARD',
    unit: 'member',
    inputs: ['Member'],
    add: (key, inputs) => ['SADD', key, ...inputs],
    elements: {
      columns: ['Member'],
      read: (key, cursor) => ['SSCAN', key, cursor, 'COUNT', PAGE],
      page: (/** @type {[Bytes, Bytes[]]} */ [next, items]) => [items.map((item) => [item]), decode(next)],
      remove: (key, [member]) => [['SREM', key, member]],
    },
  },
  zset: {
    length: 'ZCARD',
    unit: 'member',
    inputs: ['Member', 'Score'],
    add: (key, [member, score]) => ['ZADD', key, 'NX', score, member],
    elements: {
      columns: ['Member', 'Score'],
      read: (key, cursor) => ['ZRANGE', key, cursor, Number(cursor) + PAGE, 'WITHSCORES'],
      page: (items, cursor) => byOffset(pairs(items), cursor),
      edit: { get: 'ZSCORE', set: (key, member, score) => ['ZADD', key, 'XX', score, member] },
      remove: (key, [member]) => [['ZREM', key, member]],
    },
  },
  stream: {
    length: 'XLEN',
    unit: 'message',
    inputs: ['Field', 'Value'],
    add: (key, inputs) => ['XADD', key, '*', ...inputs],
    elements: {
      columns: ['ID', 'Fields'],
      read: (key, cursor) => ['XREVRANGE', key, cursor === '0' ? '+' : cursor, '-', 'COUNT', PAGE + 1],
      page: (/** @type {[Bytes, Bytes[]][]} */ entries) => byId(entries.map((entry) => entry.flat())),
      cell: ([, ...fields]) => fieldsCell(fields),
      remove: (key, [id]) => [['XDEL', key, id]],
    },
  },
  array: {
    length: 'ARCOUNT',
    unit: 'element',
    inputs: ['Index', 'Value'],
    add: (key, inputs) => ['ARSET', key, ...inputs],
    taken: (key, [index]) => ['AROP', key, index, index, 'USED'],
    elements: {
      columns: ['Index', 'Value'],
      read: (key, cursor) => ['ARSCAN', key, cursor, ARRAY_INDEX_MAX, 'LIMIT', PAGE + 1],
      page: (/** @type {[bigint | string | Bytes, Bytes][]} */ items) =>
        byId(items.map(([index, value]) => [index instanceof Uint8Array ? index : encode(String(index)), value])),
      edit: { get: 'ARGET', set: (key, index, value) => ['ARSET', key, index, value] },
      remove: (key, [index]) => [['ARDEL', key, index]],
    },
  },
  'ReJSON-RL': { label: 'json', unit: 'document', inputs: ['Value'], add: (key, [value]) => ['JSON.SET', key, '$', value, 'NX'] },
  'MBbloom--': {
    label: 'bloom',
    length: 'BF.CARD',
    unit: 'item',
    inputs: ['Item'],
    add: (key, inputs) => ['BF.ADD', key, ...inputs],
    info: 'BF.INFO',
  },
};

/** @param {string} name The reply of TYPE. */
export const typeLabel = (name) => KEY_TYPES[name]?.label ?? name;
export const typeBadge = (name = '?') => badge(typeLabel(name), `type ${typeLabel(name)}`);

/**
 * That a key has this reply of TYPE.
 * @type {(key: Bytes, name: string) => Check}
 */
export function hasType(key, name) {
  /** @param {string} found */
  function explain(found) {
    if (name === 'none') return new Error('A key of this name exists.');
    return new Error(`Not saved: the key ${found === 'none' ? 'no longer exists' : `now has the type ${typeLabel(found)}`}.`);
  }
  return { read: ['TYPE', key], expected: name, explain };
}
