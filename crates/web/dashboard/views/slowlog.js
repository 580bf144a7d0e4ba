import { POLL_TIMEOUT_MS, call } from '../api.js';
import { ownNode } from '../cluster.js';
import { ask } from '../dialog.js';
import { button, card, h, patch, wideTable } from '../dom.js';
import { dateTime, latency, plural } from '../format.js';
import { Source } from '../source.js';
import { show } from '../text.js';

const ENTRIES_MAX = 256;

/** @returns {import('../dom.js').View} */
export function slowlog() {
  const element = h('div');
  const question = { title: "Clear this node's slow log?", body: [], verb: 'Clear', danger: true };
  const clear = () => ask(question, () => call(['SLOWLOG', 'RESET']));
  /** @type {Source<[id: bigint, time: bigint, micros: bigint, args: Uint8Array[], address: Uint8Array, name: Uint8Array][]>} */
  const source = new Source('the slow log', () => call(['SLOWLOG', 'GET', ENTRIES_MAX], 0, POLL_TIMEOUT_MS));
  function draw() {
    if (!source.value) return patch(element);
    const rows = source.value.map(([, time, micros, args, address, name]) => ({ time, micros, args, address, name }));
    const title = `${plural(rows.length, 'slow command')} from clients of ${ownNode()?.name ?? 'this node'}`;
    patch(element, card(title, button('Clear', clear, 'small'),
      wideTable(rows, 'No command has exceeded slowlog-log-slower-than.', [
        ['Time', ({ time }) => dateTime(Number(time) * 1000)],
        ['Duration', ({ micros }) => h('b', '', latency(Number(micros) / 1e6)), 'right'],
        ['Command', ({ args }) => args.map((arg) => show(arg)).join(' '), 'mono wrap full'],
        ['Client', ({ address }) => show(address), 'mono'],
        ['Name', ({ name }) => show(name)],
      ])));
  }
  return { element, sources: [source], draw };
}
