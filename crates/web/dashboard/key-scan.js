// An incremental SCAN of one database, with the type, TTL and size of each key that it has found.

import { attempt, call, isDenied } from './api.js';
import { decode, encode, fromByteString, toByteString } from './text.js';

/**
 * @typedef {object} Entry What could not be read is undefined.
 * @property {string} id The key's name as a byte string.
 * @property {string} [type]
 * @property {number} [expiresAt] In milliseconds on the browser's clock; Infinity without a TTL.
 * @property {number} [size]
 */

const SCAN_COUNT = 1000;
/** For a pattern that few keys match. */
const SCAN_COUNT_SPARSE = 5000;
/** The reply that reaches one of these two limits is still kept whole. */
const KEYS_MAX = 100_000;
const NAMES_BYTES_MAX = 16 << 20;
/** Keeps a request below the server's limit. A key with a longer name is listed without details. */
const BATCH_BYTES_MAX = 1 << 20;
/** Each denied key takes an entry of the ACL log, so details are no longer read after this many. */
const DENIED_KEYS_MAX = 20;
/** A cursor rises towards this, with the slot in its high bits. */
const CURSOR_END = 2 ** 53;
const DETAILS = ['TYPE', 'PTTL', 'MEMORY USAGE'];

/** @param {Entry} entry */
export const secondsLeft = ({ expiresAt }) => expiresAt && Math.max(0, Math.ceil((expiresAt - Date.now()) / 1000));

export class KeyScan {
  /** @type {Map<string, Entry>} */
  entries = new Map();
  /** @type {Set<string>} */
  deniedCommands = new Set();
  deniedKeys = 0;
  /** Keys that were found, and then dropped from the list to continue past its limit. */
  dropped = 0;
  isDone = false;
  #cursor = '0';
  #count = SCAN_COUNT;
  #namesBytes = 0;
  /** Starts small, so that a missing permission costs few denials. */
  #batchKeys = 1;

  /**
   * @param {number} db
   * @param {import('./api.js').Command} filter Options of SCAN.
   * @param {{ name: string, type: string }} exact A key to list even if the pattern misses it. An empty type means any.
   */
  constructor(db, filter, exact) {
    this.db = db;
    this.filter = filter;
    this.exact = exact;
  }

  get isFull() {
    return this.entries.size >= KEYS_MAX || this.#namesBytes >= NAMES_BYTES_MAX;
  }

  get skipsDetails() {
    return this.deniedKeys >= DENIED_KEYS_MAX;
  }

  /** The share of the hash slots that the scan has covered. */
  get progress() {
    return this.isDone ? 1 : Number(this.#cursor) / CURSOR_END;
  }

  dropEntries() {
    this.dropped += this.entries.size;
    this.entries.clear();
    this.#namesBytes = 0;
  }

  /** Makes one call of SCAN. After a failure, the next step repeats it. */
  async step() {
    /** @type {[Uint8Array, Uint8Array[]]} */
    const [cursor, keys] = await call(['SCAN', this.#cursor, ...this.filter, 'COUNT', this.#count], this.db);
    if (this.#cursor === '0' && this.exact.name) {
      const [type] = await attempt([['TYPE', this.exact.name]], this.db);
      if (typeof type === 'string' && type !== 'none' && ['', type].includes(this.exact.type)) keys.push(encode(this.exact.name));
    }
    const found = keys.map((key) => this.entryOf(key));
    const queue = found.filter(({ id }) => id.length <= BATCH_BYTES_MAX);
    while (queue.length && !this.skipsDetails) {
      let bytes = 0;
      const end = queue.findIndex(({ id }, index) => index === this.#batchKeys || (bytes += id.length) > BATCH_BYTES_MAX);
      await this.update(queue.splice(0, end < 0 ? queue.length : end));
    }
    found.forEach((entry) => this.#store(entry));
    this.#count = keys.length < SCAN_COUNT / 5 ? SCAN_COUNT_SPARSE : SCAN_COUNT;
    this.#cursor = decode(cursor);
    this.isDone = this.#cursor === '0';
  }

  /** @type {(key: Uint8Array) => Entry} */
  entryOf(key) {
    const id = toByteString(key);
    return this.entries.get(id) ?? { id };
  }

  /** @param {Entry[]} entries Their details are read. Afterwards they are listed, unless the key is gone. */
  async update(entries) {
    const names = DETAILS.filter((name) => !this.deniedCommands.has(name));
    const keys = entries.map(({ id }) => fromByteString(id));
    const replies = await attempt(keys.flatMap((key) => names.map((name) => [...name.split(' '), key])), this.db);
    const failure = replies.find((reply) => reply instanceof Error && !isDenied(reply));
    if (failure) throw failure;
    if (!replies.some(isDenied)) this.#batchKeys = Math.min(SCAN_COUNT, this.#batchKeys * 4);
    entries.forEach((entry, index) => {
      let isKeyDenied = false;
      const [type, ttl, size] = DETAILS.map((name) => {
        const reply = names.includes(name) ? replies[index * names.length + names.indexOf(name)] : undefined;
        if (!isDenied(reply)) return reply;
        // Only the text distinguishes a denied command from a denied key.
        if (reply.message.endsWith(' command')) this.deniedCommands.add(name);
        else isKeyDenied = true;
        return undefined;
      });
      if (isKeyDenied) this.deniedKeys++;
      entry.type = ttl === -2n ? 'none' : type;
      entry.expiresAt = ttl === undefined ? undefined : Date.now() + (ttl === -1n ? Infinity : Number(ttl));
      entry.size = size ? Number(size) : undefined;
      this.#store(entry);
    });
  }

  /** @param {Entry} entry */
  #store(entry) {
    const before = this.entries.size;
    if (entry.type === 'none') this.entries.delete(entry.id);
    else this.entries.set(entry.id, entry);
    this.#namesBytes += (this.entries.size - before) * entry.id.length;
  }
}
