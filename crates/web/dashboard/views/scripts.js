// The alert about busy scripts, and killing them.

import { attempt, isDenied } from '../api.js';
import { ask } from '../dialog.js';
import { button, h } from '../dom.js';
import { aboutShards } from './faults.js';

/** @param {string[]} options The status does not distinguish scripts from functions; the wrong command returns BUSY. */
async function kill(options) {
  let failure;
  for (const kind of ['SCRIPT', 'FUNCTION']) {
    const [reply] = await attempt([[kind, 'KILL', ...options]]);
    if (!(reply instanceof Error)) return;
    if (!isDenied(reply) && !reply.message.startsWith('BUSY')) throw reply;
    if (!isDenied(failure)) failure = reply;
  }
  throw failure;
}

function confirmKill() {
  const force = h('input', { type: 'checkbox' });
  const body = [
    h('p', '', 'This ends the scripts or functions of all busy shards. Their clients get an error.'),
    h('label', 'row', force, 'Force: also end one that has written, and roll its writes back'),
  ];
  ask({ title: 'Kill the busy script?', body, verb: 'Kill', danger: true }, () => kill(force.checked ? ['FORCE'] : []));
}

/** @param {import('../cluster.js').Status} status */
export function scriptAlerts({ shards }) {
  return aboutShards(shards.filter((shard) => shard.busy), (list) => ({
    tone: 'bad',
    title: `A script is blocking ${list}`,
    detail: 'It has run for longer than busy-reply-threshold. Other clients get BUSY or wait.',
    action: button('Kill script', confirmKill),
  }));
}
