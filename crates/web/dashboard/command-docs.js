// The server's COMMAND DOCS, as syntax lines and as the words that can continue a command line.

import { call, pairs, record } from './api.js';
import { decode, splitWords } from './text.js';

/** @import { Reply } from './api.js' */
/** @typedef {{ word: string, summary: string }} Suggestion */
/**
 * @typedef {object} Doc
 * @property {string} word The last word of its name, in capitals.
 * @property {string} name
 * @property {string} summary
 * @property {string} syntax Of its arguments.
 * @property {number} positional How many arguments come before any keyword.
 * @property {Suggestion[]} keywords
 * @property {Doc[]} subcommands
 */

/** @type {(parent: Record<string, Reply>) => Record<string, Reply>[]} */
const argumentsOf = (parent) => (parent.arguments ?? []).map(record);

/** @type {(argument: Record<string, Reply>) => string} */
function syntaxOf(argument) {
  const [type, flags] = [decode(argument.type), argument.flags ?? []];
  const token = argument.token ? decode(argument.token) : '';
  const [isOptional, isMultiple] = [flags.includes('optional'), flags.includes('multiple')];
  let value = argumentsOf(argument).map(syntaxOf).join(type === 'oneof' ? ' | ' : ' ');
  if (!value && type !== 'pure-token') value = decode(argument.name);
  if (type === 'oneof' && (token || isMultiple || !isOptional)) value = `<${value}>`;
  const once = `${token} ${value}`.trim();
  const all = isMultiple ? `${once} [${flags.includes('multiple_token') ? once : value || token} ...]` : once;
  return isOptional ? `[${all}]` : all;
}

/** @type {(argument: Record<string, Reply>) => Suggestion[]} */
function keywordsOf(argument) {
  const nested = argumentsOf(argument).flatMap(keywordsOf);
  if (!argument.token) return nested;
  return [{ word: decode(argument.token), summary: syntaxOf({ ...argument, token: null, flags: [] }) }, ...nested];
}

/** @type {(reply: Reply[]) => Doc[]} */
function parse(reply) {
  return pairs(reply).map(([name, fields]) => {
    const [words, doc] = [decode(name).toUpperCase().split('|'), record(fields)];
    const all = argumentsOf(doc);
    const leading = all.slice(0, all.findIndex((each) => keywordsOf(each).length));
    return {
      word: words[words.length - 1],
      name: words.join(' '),
      summary: decode(doc.summary),
      syntax: doc.subcommands ? 'subcommand' : all.map(syntaxOf).join(' '),
      positional: leading.filter(({ flags }) => !flags?.includes('optional')).length,
      keywords: [...new Map(all.flatMap(keywordsOf).map((each) => [each.word, each])).values()],
      subcommands: parse(doc.subcommands ?? []),
    };
  }).sort((a, b) => (a.word < b.word ? -1 : 1));
}

export const loadDocs = async () => parse(await call(['COMMAND', 'DOCS']));

/**
 * The command that a line names, and the completions of its last word.
 * @type {(docs: Doc[], line: string) => { doc?: Doc, suggestions: Suggestion[] }}
 */
export function complete(docs, line) {
  const words = line.trimStart().toUpperCase().split(/\s+/);
  const partial = words[words.length - 1];
  const command = docs.find(({ word }) => word === words[0]);
  const doc = command?.subcommands.find(({ word }) => word === words[1]) ?? command;
  /** @type {Suggestion[]} */
  let candidates = [];
  if (words.length === 1 && partial) candidates = docs;
  else if (words.length === 2 && command?.subcommands.length) candidates = command.subcommands;
  else if (doc && partial && countWords(line) > (doc === command ? 1 : 2) + doc.positional) candidates = doc.keywords;
  return { doc, suggestions: candidates.filter(({ word }) => word.startsWith(partial)) };
}

/** @param {string} line Counts as empty while a quote is open. */
function countWords(line) {
  try {
    return splitWords(line).length;
  } catch {
    return 0;
  }
}
