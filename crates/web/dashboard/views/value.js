// Read-only views of a value: formatted JSON, and table cells that expand.

import { pairs } from '../api.js';
import { badge, h } from '../dom.js';
import { bytes, integer } from '../format.js';
import { show, showName, utf8 } from '../text.js';

/** A longer value is truncated, and neither formatted nor editable. */
export const VALUE_BYTES_MAX = 256 * 1024;
const PREVIEW_CHARACTERS = 100;
/** Of one stream message or document. */
const FIELDS_MAX = 50;
/** Deeper levels are not indented further. */
const INDENT_MAX = 20;
/** A colour takes an element, so larger documents have none. */
const COLOURED_TOKENS_MAX = 10_000;
/** More would take seconds to lay out, and are shown unformatted. */
const TOKENS_MAX = 100_000;
const TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g;

/**
 * The text, if it is a JSON object or array.
 * @param {Uint8Array} value
 */
function jsonText(value) {
  const text = value.length <= VALUE_BYTES_MAX && utf8(value);
  if (!text || !/^\s*[{[]/.test(text)) return null;
  try {
    JSON.parse(text);
    return text;
  } catch {
    return null;
  }
}

/**
 * Changes only the white space between tokens. Printing the parsed value would round numbers, drop duplicate names and
 * reorder numeric ones. Returns null unless the value is JSON.
 * @param {Uint8Array} value
 */
export function jsonView(value) {
  const tokens = jsonText(value)?.match(TOKEN);
  if (!tokens || tokens.length > TOKENS_MAX) return null;
  const isColoured = tokens.length <= COLOURED_TOKENS_MAX;
  let depth = 0;
  /** @param {number} level */
  const newLine = (level) => `\n${'  '.repeat(Math.min(level, INDENT_MAX))}`;
  const parts = tokens.map((token, index) => {
    if (token === '{' || token === '[') return token + newLine(++depth);
    if (token === '}' || token === ']') return newLine(--depth) + token;
    if (token === ',') return token + newLine(depth);
    if (token === ':') return ': ';
    if (/^[{[]/.test(token)) return token.replace(/\s/g, '');
    if (!isColoured) return token;
    if (tokens[index + 1] === ':') return h('span', 'json-name', token);
    return h('span', token[0] === '"' ? 'json-string' : 'json-literal', token);
  });
  return h('pre', 'mono json', ...(isColoured ? parts : [parts.join('')]));
}

/** @param {Uint8Array} value If it is JSON or long, the cell has a preview that expands. */
export function valueCell(value) {
  const preview = show(value, PREVIEW_CHARACTERS);
  const isJson = jsonText(value) !== null;
  if (!isJson && preview.length <= PREVIEW_CHARACTERS) return preview;
  const body = h('div');
  const summary = h('summary', '', badge(isJson ? 'JSON' : bytes(value.length)), h('span', 'preview', preview));
  const details = h('details', '', summary, body);
  details.ontoggle = () => body.replaceChildren(details.open ? jsonView(value) ?? h('pre', 'mono', show(value, VALUE_BYTES_MAX)) : '');
  return details;
}

/** @param {Uint8Array[]} fields The alternating names and values of a stream message or a document. */
export function fieldsCell(fields) {
  const shown = pairs(fields.slice(0, 2 * FIELDS_MAX));
  const omitted = fields.length / 2 - shown.length;
  return h('div', '', h('dl', '', ...shown.flatMap(([name, value]) => [h('dt', '', showName(name)), h('dd', '', valueCell(value))])),
    omitted > 0 && h('p', 'muted', `and ${integer(omitted)} more`));
}
