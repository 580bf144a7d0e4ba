// The table of shards, with leader transfer.

import { administer, byName, hasLeader, status } from '../cluster.js';
import { ask } from '../dialog.js';
import { badge, button, card, h, patch, select, table } from '../dom.js';
import { bytes, duration, integer, plural } from '../format.js';
import { resizeCard, slotRanges } from './resize.js';

/** @import { Replica, Shard } from '../cluster.js' */

/** @type {(shard: Shard, replica: Replica) => [detail: string, kind: string]} */
function replicaState(shard, replica) {
  if (!replica.alive) return ['down', 'bad'];
  if (replica.quarantined) return ['quarantined', 'bad'];
  if (replica.forked) return ['forked', 'bad'];
  if (hasLeader(shard) && replica.node === shard.leader) return ['leader', 'accent'];
  const lag = `lag ${integer(replica.lag)}`;
  return shard.learners.includes(replica) ? [`learner, ${lag}`, 'warn'] : [lag, ''];
}

/** @param {Shard} shard */
export function replicaBadges(shard) {
  return h('div', 'replicas', ...[...shard.voters, ...shard.learners].sort(byName).map((replica) => {
    const [detail, kind] = replicaState(shard, replica);
    return h('span', `badge ${kind}`, h('b', '', replica.name ?? replica.node), detail);
  }), shard.critical_zone && badge(`depends on zone ${shard.critical_zone}`, 'warn'));
}

/** @param {Shard} shard */
function transferButton(shard) {
  const candidates = shard.voters.filter((voter) => voter.alive && voter.node !== shard.leader).sort(byName);
  function open() {
    const target = select('New leader', candidates.map((voter) => [voter.node, voter.name ?? voter.node]));
    const body = [h('p', '', 'Requests wait briefly during the transfer.'), h('label', '', 'New leader', target)];
    ask({ title: `Transfer leadership of shard ${shard.shard}?`, body, verb: 'Transfer' },
      (closed, report) => administer(['SHARD', 'LEAD', shard.shard, target.value], closed, report));
  }
  return candidates.length > 0 && button('Transfer leader', open, 'small');
}

/** @param {Shard} shard */
function lastCheck({ last_check: check }) {
  if (!check) return h('span', 'muted', 'not yet run');
  const tone = { consistent: 'good', incomplete: 'warn' }[check.result] ?? 'bad';
  return h('div', 'row', badge(check.result.replace('_', ' '), tone), `${duration(check.age_seconds)} ago`);
}

/** @returns {import('../dom.js').View} */
export function shards() {
  const element = h('div', 'stack');
  function refresh() {
    const all = status().shards;
    patch(element, resizeCard(status()), card(plural(all.length, 'shard'), 'lag counts log entries', table(all, 'No cluster has formed.', [
      ['Shard', (shard) => h('b', '', String(shard.shard))],
      ['Slots', slotRanges],
      ['Leader', (shard) => (hasLeader(shard) ? shard.leader_name : badge('none', 'dot bad'))],
      ['Replicas', replicaBadges],
      ['Data', (shard) => bytes(shard.data_bytes), 'right'],
      ['Term', (shard) => integer(shard.term), 'right'],
      ['Commit index', (shard) => integer(shard.commit), 'right'],
      ['Consistency check', lastCheck],
      ['', transferButton, 'right'],
    ])));
  }
  return { element, refresh };
}
