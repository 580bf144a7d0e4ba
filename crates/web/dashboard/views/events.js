// The history of events that the cluster keeps.

import { badge, card, h, patch, select } from '../dom.js';
import { dateTime, integer } from '../format.js';
import { Source, pollText } from '../source.js';

/** @typedef {{ time_unix_ms: number, kind: string, warning: boolean, message: string }} ClusterEvent */

/** @type {[value: string, text: string][]} */
const KINDS = [
  ['', 'All events'], ['warning', 'Warnings'], ['node', 'Nodes'], ['leader', 'Elections'], ['replica', 'Replica moves'],
  ['resize', 'Resizes'], ['mismatch', 'Mismatches'], ['script', 'Busy scripts'], ['admin', 'Admin commands'],
];

/** @type {(count?: number) => Source<ClusterEvent[]>} Newest first; all by default. */
export function eventSource(count) {
  const command = ['PICCOLO', 'EVENTS', ...(count ? [count] : [])];
  return new Source('the events', async () => JSON.parse(await pollText(command)).events.reverse(), count ? 1000 : 3000);
}

/** @type {(shown: ClusterEvent[], empty: string) => HTMLElement} */
export function eventList(shown, empty) {
  if (!shown.length) return h('p', 'empty', empty);
  return h('ul', 'lines events', ...shown.map(({ time_unix_ms: time, kind, warning, message }) => h('li', '',
    h('time', { class: 'muted', title: new Date(time).toUTCString() }, dateTime(time)),
    badge(kind, warning ? 'dot bad' : ''),
    h('span', warning ? 'grow toned bad' : 'grow', message))));
}

/** @returns {import('../dom.js').View} */
export function events() {
  const source = eventSource();
  const filter = h('input', { type: 'search', class: 'grow', placeholder: 'Filter by node, shard or command', 'aria-label': 'Filter' });
  const [kind, list] = [select('Kind', KINDS), h('div')];
  function draw() {
    const all = source.value;
    if (!all) return patch(list);
    const shown = all
      .filter((event) => ['', event.kind, event.warning && 'warning'].includes(kind.value))
      .filter((event) => event.message.toLowerCase().includes(filter.value.toLowerCase()));
    patch(list, card(`${integer(shown.length)} of ${integer(all.length)} events`, 'the newest 200 of each kind, in local time',
      eventList(shown, 'No event matches.')));
  }
  filter.oninput = kind.onchange = draw;
  return { element: h('div', 'stack', h('div', 'row controls', filter, kind), list), sources: [source], draw };
}
