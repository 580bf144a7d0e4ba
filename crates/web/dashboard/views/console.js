// A command line that prints replies as redis-cli does. Each line is one request.

import { send } from '../api.js';
import { ask } from '../dialog.js';
import { button, form, h, patch } from '../dom.js';
import { decode, show, splitWords } from '../text.js';
import { Completion } from './completion.js';

const ENTRIES_MAX = 200;
const ELEMENTS_MAX = 1000;
const CHARACTERS_MAX = 100_000;
const REPLY_CHARACTERS_MAX = 1_000_000;
/** Commands whose reply is a report to print as it is. */
const REPORTS = /^(info|lolwut|piccolo|client\s+(list|info)|(latency|memory)\s+doctor)\b/i;

// These outlast a visit to another view.
const output = h('div', { class: 'output', role: 'log' },
  h('pre', 'hint', 'Type a Redis command, such as INFO keyspace. Tab completes; ↑ and ↓ recall earlier lines.'));
/** @type {string[]} Newest first. */
const history = [];
let db = 0;
const prompt = h('span', 'echo', 'db0>');
/** @type {HTMLElement | undefined} The status of the command in flight. There is at most one, so none overtakes a SELECT. */
let running;

/** @type {(reply: import('../api.js').Reply) => string} */
function render(reply) {
  if (reply === null) return '(nil)';
  if (reply instanceof Error) return `(error) ${reply.message}`;
  if (reply instanceof Uint8Array) return `"${show(reply, CHARACTERS_MAX)}"`;
  if (typeof reply === 'bigint') return `(integer) ${reply}`;
  if (!Array.isArray(reply)) return reply;
  const width = `${reply.length}) `.length;
  const lines = reply.slice(0, ELEMENTS_MAX).map((element, index) =>
    `${index + 1}) `.padStart(width) + render(element).replaceAll('\n', `\n${' '.repeat(width)}`));
  if (reply.length > ELEMENTS_MAX) lines.push(`(${reply.length - ELEMENTS_MAX} more)`);
  return lines.join('\n') || '(empty array)';
}

/** @param {string} line */
async function run(line) {
  const cancel = new AbortController();
  running = h('span', 'hint', 'Running…');
  const result = h('pre', '', running, ' ', button('Cancel', () => cancel.abort(), 'small'));
  output.append(h('div', '', h('pre', 'echo', `db${db}> ${line}`), result));
  if (output.childElementCount > ENTRIES_MAX) output.firstElementChild?.remove();
  output.scrollTop = output.scrollHeight;
  try {
    const words = splitWords(line);
    const [reply] = await send('pipeline', [words], { db, signal: cancel.signal, touches: true });
    if (reply instanceof Error) throw reply;
    if (decode(words[0]).toLowerCase() === 'select') db = Number(decode(words[1]));
    const text = REPORTS.test(line) && reply instanceof Uint8Array ? decode(reply) : render(reply);
    patch(result, text.slice(0, REPLY_CHARACTERS_MAX), text.length > REPLY_CHARACTERS_MAX && '\n(truncated)');
  } catch (error) {
    result.className = 'error';
    patch(result, cancel.signal.aborted ? '(cancelled) A write may still have been applied.' : render(error));
  }
  running = undefined;
  patch(prompt, `db${db}>`);
  output.scrollTop = output.scrollHeight;
}

/** @returns {import('../dom.js').View} */
export function commandConsole() {
  const input = h('input', { 'aria-label': 'Command', autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' });
  let recalled = -1;
  const completion = new Completion(input);
  input.onkeydown = (event) => {
    if (event.isComposing || completion.handle(event)) return;
    const step = { ArrowUp: 1, ArrowDown: -1 }[event.key];
    if (!step) return;
    event.preventDefault();
    recalled = Math.max(-1, Math.min(history.length - 1, recalled + step));
    input.value = history[recalled] ?? '';
    completion.close();
  };
  function submit() {
    const line = input.value.trim();
    if (!line) return;
    if (running) {
      patch(running, 'Still running, so the next line was not sent.');
      return;
    }
    history.unshift(line);
    history.splice(ENTRIES_MAX);
    [input.value, recalled] = ['', -1];
    completion.close();
    if (/^["']?flush(all|db)\b/i.test(line)) {
      const body = [h('p', '', 'This deletes the keys on every node and cannot be undone.')];
      ask({ title: `Run ${line}?`, body, verb: 'Run', danger: true }, () => run(line));
    } else {
      run(line);
    }
  }
  queueMicrotask(() => input.focus());
  return { element: h('section', 'console mono', output, completion.element, form('row', submit, prompt, input)) };
}
