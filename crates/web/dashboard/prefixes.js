// Groups keys by prefix into the rows of a tree.

/** @import { Entry } from './key-scan.js' */
/** @typedef {keyof typeof ORDERS} Order */
/**
 * @typedef {object} Row A key, or a prefix that at least two keys share.
 * @property {string} id The whole name or prefix, as a byte string.
 * @property {number} start The length of the parent's prefix.
 * @property {number} depth
 * @property {Entry} [entry] Absent for a prefix.
 * @property {Entry[]} entries
 * @property {number} size The sum of the known sizes.
 * @property {boolean} isExact Whether all sizes are known.
 * @property {string} rank Sorts by name.
 */

const DEPTH_MAX = 8;

/** @type {<T>(a: T, b: T) => number} */
const compare = (a, b) => (a < b ? -1 : Number(a > b));
/** @type {(a: Row, b: Row) => number} */
const byName = (a, b) => compare(Boolean(a.entry), Boolean(b.entry)) || compare(a.rank, b.rank);
/** @satisfies {Record<string, typeof byName>} */
const ORDERS = {
  Name: byName,
  TTL: (a, b) => compare(a.entry?.expiresAt ?? Infinity, b.entry?.expiresAt ?? Infinity) || byName(a, b),
  Size: (a, b) => b.size - a.size || byName(a, b),
};

/** @param {string} name Numbers are prefixed with their length, so that 9 sorts before 10. */
const rankOf = (name) => name.toLowerCase().replace(/\d+/g, (digits) => `0${String.fromCharCode(digits.length)}${digits}`);

/** @type {(entries: Entry[], delimiter: string) => string} */
function sharedPrefix(entries, delimiter) {
  const first = entries[0].id;
  let length = first.length;
  for (const { id } of entries) {
    let at = 0;
    while (at < length && id[at] === first[at]) at++;
    length = at;
  }
  return first.slice(0, first.lastIndexOf(delimiter, length - 1) + 1);
}

/**
 * The rows from top to bottom, without those below a collapsed prefix.
 * @param {Iterable<Entry>} all
 * @param {{ delimiter: string, order: Order, expanded: Set<string> }} layout An empty delimiter gives a flat list.
 * @returns {Row[]}
 */
export function treeRows(all, layout, start = 0, depth = 0) {
  const { delimiter, order, expanded } = layout;
  /** @type {Map<string, Entry[]>} */
  const groups = new Map();
  for (const entry of all) {
    const end = delimiter && depth < DEPTH_MAX ? entry.id.indexOf(delimiter, start) : -1;
    const prefix = end < 0 ? entry.id : entry.id.slice(0, end + 1);
    const group = groups.get(prefix);
    if (group) group.push(entry);
    else groups.set(prefix, [entry]);
  }
  const rows = Array.from(groups.values(), (entries) => {
    const entry = entries.length === 1 ? entries[0] : undefined;
    const id = entry?.id ?? sharedPrefix(entries, delimiter);
    const size = entries.reduce((sum, each) => sum + (each.size ?? 0), 0);
    return { id, start, depth, entry, entries, size, isExact: entries.every((each) => each.size), rank: rankOf(id.slice(start)) };
  });
  return rows.sort(ORDERS[order]).flatMap((row) =>
    !row.entry && expanded.has(row.id) ? [row, ...treeRows(row.entries, layout, row.id.length, depth + 1)] : row);
}
