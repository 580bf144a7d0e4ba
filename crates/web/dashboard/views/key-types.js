// The commands that read and edit each type of value. A write keeps TTLs, and returns 0 or null if it changed nothing.

import { call, isDenied, pairs } from '../api.js';
import { badge } from '../dom.js';
import { decode, encode } from '../text.js';
import { PAGE, byId, byOffset } from './pager.js';
import { fieldsCell } from './value.js';

/** @import { Command, Reply } from '../api.js' */
/** @typedef {Uint8Array} Bytes */
/** @typedef {Bytes[]} Row */
/**
 * @typedef {object} KeyType
 * @property {string} [label] Shown instead of the reply of TYPE.
 * @property {string} [length] The command that returns its length.
 * @property {string} unit What the length counts.
 * @property {string[]} inputs What a new element consists of.
 * @property {(key: Bytes, inputs: Row) => Command} add
 * @property {(key: Bytes, inputs: Row) => Command} [insert] For an existing key, where `add` would overwrite an element.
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
 * @property {(key: Bytes, row: Row) => Command} remove
 * @property {(key: Bytes, row: Row, value: Bytes) => Command} [edit] Changes the last column.
 */

// Indexes shift when other clients push or pop, so a list is changed only if the element is still in its place.
const LIST_SET = `if redis.call('LINDEX', KEYS[1], ARGV[1]) ~= ARGV[2] then
  return redis.error_reply('ERR the list has changed; reload it')
end
redis.call('LSET', KEYS[1], ARGV[1], ARGV[3])`;
const LIST_EDIT = `${LIST_SET} return 1`;
const LIST_REMOVE = `${LIST_SET} return redis.call('LREM', KEYS[1], 1, ARGV[3])`;
const tombstone = () => crypto.getRandomValues(new Uint8Array(16));

const ARRAY_INDEX_MAX = String(2n ** 64n - 2n);
const ARRAY_INSERT = `if redis.call('EXISTS', KEYS[1]) == 0 then return end
return redis.call('ARGET', KEYS[1], ARGV[1]) and 0 or redis.call('ARSET', KEYS[1], ARGV[1], ARGV[2])`;
const ARRAY_EDIT = "return redis.call('ARGET', KEYS[1], ARGV[1]) and redis.call('ARSET', KEYS[1], ARGV[1], ARGV[2]) and 1";

const CALL_IF = "if redis.call('EXISTS', KEYS[1]) == tonumber(ARGV[1]) then return redis.pcall(ARGV[2], KEYS[1], unpack(ARGV, 3)) end";

/**
 * Runs a command if the existence of its key is as expected, and otherwise returns null. Atomic if the user may run EVAL.
 * @type {(expected: { exists: boolean }, command: Command, db: number) => Promise<Reply>}
 */
export function callIf({ exists }, command, db) {
  const [name, key, ...rest] = command;
  return call(['EVAL', CALL_IF, 1, key, Number(exists), name, ...rest], db).catch(async (error) => {
    if (!isDenied(error)) throw error;
    return Boolean(await call(['EXISTS', key], db)) === exists ? call(command, db) : null;
  });
}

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
      edit: (key, [field], value) => ['HSETEX', key, 'FXX', 'KEEPTTL', 'FIELDS', 1, field, value],
      remove: (key, [field]) => ['HDEL', key, field],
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
      edit: (key, row, value) => ['EVAL', LIST_EDIT, 1, key, ...row, value],
      remove: (key, row) => ['EVAL', LIST_REMOVE, 1, key, ...row, tombstone()],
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
      remove: (key, [member]) => ['SREM', key, member],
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
      edit: (key, [member], score) => ['ZADD', key, 'XX', 'CH', score, member],
      remove: (key, [member]) => ['ZREM', key, member],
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
      remove: (key, [id]) => ['XDEL', key, id],
    },
  },
  array: {
    length: 'ARCOUNT',
    unit: 'element',
    inputs: ['Index', 'Value'],
    add: (key, inputs) => ['ARSET', key, ...inputs],
    insert: (key, inputs) => ['EVAL', ARRAY_INSERT, 1, key, ...inputs],
    elements: {
      columns: ['Index', 'Value'],
      read: (key, cursor) => ['ARSCAN', key, cursor, ARRAY_INDEX_MAX, 'LIMIT', PAGE + 1],
      page: (/** @type {[bigint | string | Bytes, Bytes][]} */ items) =>
        byId(items.map(([index, value]) => [index instanceof Uint8Array ? index : encode(String(index)), value])),
      edit: (key, [index], value) => ['EVAL', ARRAY_EDIT, 1, key, index, value],
      remove: (key, [index]) => ['ARDEL', key, index],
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
