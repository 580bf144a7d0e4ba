// The search indexes that the user may read, with their definitions and state.

import { POLL_TIMEOUT_MS, attempt, call, isDenied, record } from '../api.js';
import { badge, button, card, h, notice, wideTable } from '../dom.js';
import { bytes, integer } from '../format.js';
import { Source } from '../source.js';
import { decode, fromByteString, show, showName, toByteString } from '../text.js';
import { keyLink } from './keys.js';

/** @import { Reply } from '../api.js' */
/** @typedef {{ id: string, info: Record<string, Reply> }} Index The id is its name as a byte string. */
/** @typedef {{ ids: string[], described: Index[], failure?: Error, unlisted: boolean }} Indexes `unlisted` means that FT._LIST is denied. */

/** FT.INFO asks every shard, so only this many indexes and the chosen one are described. */
const DESCRIBED_MAX = 50;
/** Of the prefixes or fields of one index. */
const LISTED_MAX = 20;

/** @type {(chosen: () => string) => Source<Indexes>} */
export function indexSource(chosen) {
  /** @type {Error | undefined} Further attempts would fill the ACL log. */
  let denial;
  /** Likewise. */
  let unlisted = false;
  let lastChosen = '';
  /** @returns {Promise<string[]>} */
  async function list() {
    try {
      if (!unlisted) return (await call(['FT._LIST'], 0, POLL_TIMEOUT_MS)).map(toByteString).sort();
    } catch (error) {
      if (!isDenied(error)) throw error;
      unlisted = true;
    }
    return chosen() ? [chosen()] : [];
  }
  return new Source('the indexes', async () => {
    const ids = await list();
    // A typed name may be that of the only index that is denied.
    if (unlisted && lastChosen !== chosen()) denial = undefined;
    lastChosen = chosen();
    const wanted = denial ? [] : ids.filter((id, at) => at < DESCRIBED_MAX || id === chosen());
    const replies = await attempt(wanted.map((id) => ['FT.INFO', fromByteString(id)]), 0, POLL_TIMEOUT_MS);
    denial ??= replies.find(isDenied);
    const described = wanted.flatMap((id, at) => (replies[at] instanceof Error ? [] : [{ id, info: record(replies[at]) }]));
    return { ids, described, unlisted, failure: denial ?? replies.find((reply) => reply instanceof Error) };
  }, 2000);
}

/** @type {(items: Reply[], draw: (item: Reply) => Node | string) => HTMLElement} */
function lines(items, draw) {
  return h('div', '', ...items.slice(0, LISTED_MAX).map((item) => h('p', '', draw(item))),
    items.length > LISTED_MAX && h('p', 'muted', `and ${integer(items.length - LISTED_MAX)} more`));
}

/** @param {Reply[]} attribute Pairs of names and values, followed by flags. */
function field(attribute) {
  const { attribute: name, type, algorithm, dim } = record(attribute);
  return h('span', '', `${showName(name, 60)} `, h('span', 'muted', [type, algorithm, dim].filter(Boolean).join(' ')));
}

/** @param {Index} index */
function state({ info }) {
  if (!info.indexing) return badge('Ready', 'good');
  const share = Number(decode(info.percent_indexed));
  return h('div', 'gauge', `Building, ${Math.floor(100 * share)} %`, h('progress', { value: share, 'aria-label': 'Indexed' }));
}

/** @param {Index} index */
function failures({ info }) {
  if (!info.hash_indexing_failures) return '0';
  const errors = record(info['Index Errors']);
  return h('div', '', badge(integer(Number(info.hash_indexing_failures)), 'warn'),
    h('p', 'detail', keyLink(errors['last indexing error key']), `: ${show(errors['last indexing error'])}`));
}

/** @type {(indexes: Indexes, choose: (id: string) => void) => HTMLElement} */
export function indexCard({ ids, described, failure, unlisted }, choose) {
  const aside = !failure && described.length < ids.length && `${described.length} of ${integer(ids.length)}; choose another to see it`;
  /** @param {Index} index */
  const definition = ({ info }) => record(info.index_definition);
  return card('Indexes', aside,
    unlisted && h('p', 'padded muted', 'Type the name of an index above. Listing them needs the permission ft._list.'),
    failure && h('div', 'padded', notice(`Cannot describe all indexes: ${failure.message}`, isDenied(failure) ? 'info' : 'bad')),
    (!(failure || unlisted) || described.length > 0) && wideTable(described, 'There is no index that you may read. FT.CREATE defines one.', [
      ['Name', (index) => h('div', '', button(showName(index.info.index_name), () => choose(index.id), 'link'),
        h('p', 'detail', definition(index).key_type)), 'mono wrap'],
      ['Prefixes', (index) => lines(definition(index).prefixes, (prefix) => (prefix.length ? showName(prefix, 60) : h('span', 'muted', 'all keys'))), 'mono wrap'],
      ['Fields', ({ info }) => lines(info.attributes, field), 'mono wrap'],
      ['Documents', ({ info }) => integer(Number(info.num_docs)), 'right'],
      ['Memory', ({ info }) => bytes(Number(decode(info.total_index_memory_sz_mb)) * 2 ** 20), 'right'],
      ['State', state],
      ['Unlinked vectors', ({ info }) => integer(Number(info.unlinked_vectors)), 'right'],
      ['Failures', failures, 'wrap'],
    ]));
}
