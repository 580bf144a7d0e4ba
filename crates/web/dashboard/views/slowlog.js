import { POLL_TIMEOUT_MS, call } from '../api.js';
import { ask } from '../dialog.js';
import { button, card, h, patch, table } from '../dom.js';
import { latency, plural } from '../format.js';
import { show } from '../text.js';

const ENTRIES_MAX = 256;

/** @returns {import('../dom.js').View} */
export function slowlog() {
  const element = h('div');
  const question = { title: "Clear this node's slow log?", body: [], verb: 'Clear', danger: true };
  const clear = () => ask(question, () => call(['SLOWLOG', 'RESET']));
  async function refresh() {
    /** @type {[id: bigint, time: bigint, micros: bigint, args: Uint8Array[], address: Uint8Array, name: Uint8Array][]} */
    const entries = await call(['SLOWLOG', 'GET', ENTRIES_MAX], 0, POLL_TIMEOUT_MS);
    const rows = entries.map(([, time, micros, args, address, name]) => ({ time, micros, args, address, name }));
    patch(element, card(plural(rows.length, 'slow command'), button('Clear', clear, 'small'),
      table(rows, 'No command has exceeded slowlog-log-slower-than.', [
        ['Time', ({ time }) => new Date(Number(time) * 1000).toLocaleString()],
        ['Duration', ({ micros }) => h('b', '', latency(Number(micros) / 1e6)), 'right'],
        ['Command', ({ args }) => args.map((arg) => show(arg)).join(' '), 'mono wrap'],
        ['Client', ({ address }) => show(address), 'mono'],
        ['Name', ({ name }) => show(name)],
      ])));
  }
  return { element, refresh };
}
