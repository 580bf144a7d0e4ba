// Runs a query on a search index, and shows its matches a page at a time.

import { call } from '../api.js';
import { card, form, h, notice, patch, select, wideTable } from '../dom.js';
import { plural } from '../format.js';
import { decode, encode, fromByteString, showName, splitWords, toByteString } from '../text.js';
import { indexCard, indexSource } from './indexes.js';
import { keyLink } from './keys.js';
import { pager } from './pager.js';
import { fieldsCell } from './value.js';

/** @typedef {{ key: Uint8Array, score: number, fields: Uint8Array[] }} Hit */

const PAGE_HITS = 20;
/** RETURN sends a JSON null as a null reply. */
const JSON_NULL = encode('null');

// These outlast a visit to a key.
let chosen = '';
const query = h('input', { class: 'grow mono', 'aria-label': 'Query', placeholder: 'Query, such as river @year:[1980 2000]', spellcheck: 'false' });
const options = h('input', { class: 'grow mono', 'aria-label': 'Options', placeholder: 'Options, such as SORTBY year', spellcheck: 'false' });
const dialect = select('Dialect', [['', 'Default dialect'], ['1', 'Dialect 1'], ['2', 'Dialect 2 (vectors)'], ['3', 'Dialect 3']]);
/** Replaces the list of indexes for a user who may not list them. */
const typedIndex = h('input', { class: 'mono', 'aria-label': 'Index', placeholder: 'Index', spellcheck: 'false', required: true });
const results = h('div');

/** @param {string} line */
function parseOptions(line) {
  const words = splitWords(line.trim());
  // Without numbers after it, "limit" is the name of a field.
  if (/(^| )(LIMIT \d+ \d+|WITHPAYLOADS|WITHSORTKEYS)( |$)/i.test(words.map(decode).join(' '))) {
    throw new Error('This page cannot show a search with LIMIT, WITHPAYLOADS or WITHSORTKEYS. Run it in the console.');
  }
  return words;
}

/** @type {(reply: import('../api.js').Reply[]) => Hit[]} */
function hitsOf([, ...parts]) {
  // NOCONTENT and RETURN 0 leave the fields out.
  const width = Array.isArray(parts[2]) ? 3 : 2;
  return Array.from({ length: parts.length / width }, (_, at) => {
    const [key, score, fields = []] = parts.slice(at * width, (at + 1) * width);
    return { key, score: Number(decode(score)), fields: fields.map((/** @type {Uint8Array | null} */ part) => part ?? JSON_NULL) };
  });
}

async function run() {
  const [index, text] = [fromByteString(chosen), query.value.trim() || '*'];
  const [title, body] = [h('span', '', 'Matches'), h('div', 'key', h('p', 'empty', 'Searching…'))];
  // A slower, earlier search then fills an element that is no longer shown.
  results.replaceChildren(card(title, h('span', 'mono', showName(index)), body));
  try {
    const words = [...(dialect.value ? ['DIALECT', dialect.value] : []), ...parseOptions(options.value)];
    body.replaceChildren(await pager(
      async (offset) => {
        const reply = await call(['FT.SEARCH', index, text, 'WITHSCORES', 'LIMIT', offset, PAGE_HITS, ...words]);
        const [total, next] = [Number(reply[0]), Number(offset) + PAGE_HITS];
        patch(title, plural(total, 'matching document'));
        return [hitsOf(reply), next < total ? String(next) : '0'];
      },
      (/** @type {Hit[]} */ hits) => wideTable(hits, 'No document matches.', [
        ['Key', ({ key }) => keyLink(key), 'mono wrap'],
        ['Score', ({ score }) => String(Number(score.toPrecision(4))), 'right'],
        ['Fields', ({ fields }) => fieldsCell(fields), 'mono wrap full'],
      ])));
  } catch (error) {
    body.replaceChildren(notice(error));
  }
}

/** @returns {import('../dom.js').View} */
export function search() {
  const source = indexSource(() => chosen);
  const [index, list] = [h('select', { 'aria-label': 'Index' }), h('div')];
  const controls = form('row controls', run, index, query, options, dialect, h('button', 'primary', 'Run'));
  const above = h('div', 'stack');
  /** @param {string} id */
  function choose(id) {
    index.value = chosen = id;
    source.expire();
    query.focus();
  }
  typedIndex.onchange = () => {
    chosen = toByteString(encode(typedIndex.value));
    source.expire();
  };
  index.onchange = () => choose(index.value);
  function draw() {
    const ids = source.value?.ids ?? [];
    const unlisted = source.value?.unlisted;
    if (unlisted) index.replaceWith(typedIndex);
    else if (ids.length && !ids.includes(chosen)) chosen = ids[0];
    patch(index, ...ids.map((id) => h('option', { value: id }, showName(fromByteString(id), 40))));
    if (index.value !== chosen) index.value = chosen;
    if (!ids.length && !unlisted) above.replaceChildren();
    else if (!above.hasChildNodes()) above.append(controls, results);
    patch(list, source.value && indexCard(source.value, unlisted ? () => query.focus() : choose));
  }
  return { element: h('div', 'stack search', above, list), sources: [source], draw };
}
