import { call } from '../api.js';
import { ask } from '../dialog.js';
import { badge, button, card, h, patch, wideTable } from '../dom.js';
import { duration, integer } from '../format.js';
import { Source, pollText } from '../source.js';

/** @typedef {Record<string, string>} Client The fields of a line of CLIENT LIST. */

const ROWS_MAX = 500;
/** @type {Record<string, string>} */
const FLAGS = { b: 'blocked', P: 'pub/sub', O: 'monitor', x: 'multi', t: 'tracking' };

/** @type {(line: string) => Client} */
const parse = (line) => Object.fromEntries(line.split(' ').map((field) => field.split(/=(.*)/s)));

/** @param {Client} client */
function disconnect(client) {
  const question = { title: `Disconnect ${client.addr}?`, body: [], verb: 'Disconnect', danger: true };
  ask(question, () => call(['CLIENT', 'KILL', 'ID', client.id]));
}

/** @param {Client} client */
const flags = (client) => [...client.flags].map((flag) => FLAGS[flag] && badge(FLAGS[flag], 'accent'));

/** @returns {import('../dom.js').View} */
export function clients() {
  const filter = h('input', { type: 'search', placeholder: 'Filter', 'aria-label': 'Filter' });
  const [count, list] = [h('span'), h('div')];
  const source = new Source('the clients', async () => (await pollText(['CLIENT', 'LIST'])).split('\n').filter(Boolean), 2000);
  function draw() {
    const lines = source.value;
    if (!lines) return patch(list);
    const rows = lines.filter((line) => line.includes(filter.value)).slice(0, ROWS_MAX).map(parse);
    patch(count, `${integer(rows.length)} of ${integer(lines.length)}`);
    patch(list, wideTable(rows, 'No client matches.', [
      ['Address', (client) => client.addr, 'mono'],
      ['Node', (client) => client.node],
      ['Name', (client) => client.name, 'wrap'],
      ['User', (client) => client.user],
      ['Library', (client) => `${client['lib-name']} ${client['lib-ver']}`],
      ['Last command', (client) => h('div', 'row', h('span', 'mono', client.cmd), ...flags(client))],
      ['DB', (client) => client.db, 'right'],
      ['Age', (client) => duration(Number(client.age)), 'right'],
      ['Idle', (client) => duration(Number(client.idle)), 'right'],
      ['', (client) => button('Disconnect', () => disconnect(client), 'small'), 'action'],
    ]));
  }
  filter.oninput = draw;
  return { element: card('Connections to all reachable nodes', h('div', 'row', count, filter), list), sources: [source], draw };
}
