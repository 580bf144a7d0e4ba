// Key families: their rules, and the prefixes that need one.

import { administer, piccolo, status } from '../cluster.js';
import { ask } from '../dialog.js';
import { button, card, form, h, notice, patch, select, wideTable } from '../dom.js';
import { bytes, dateTime, integer } from '../format.js';
import { Source } from '../source.js';
import { decode, splitWords } from '../text.js';
import { alertList } from './alerts.js';
import { resizeCard } from './resize.js';

/** @typedef {{ prefixes: string[], observed: string[], placement: string, shard: number | null, bytes: number, requests: number }} Family */

/** @type {Record<string, [title: string, effect: string]>} */
const CHANGES = {
  ADD: ['Keep these keys on one shard?', 'Their writes will run on one core, and their data must fit the nodes of that shard.'],
  SPREAD: ['Spread these keys over all shards?', 'Requests that use several of them will be slower.'],
  REMOVE: ['Remove these rules?', 'A later resize may choose them again.'],
};

/** @type {(verb: string, prefixes: string[], onAccepted?: () => void) => void} Shows a dry run in the confirmation. */
function change(verb, prefixes, onAccepted) {
  const [title, effect] = CHANGES[verb];
  const preview = h('div', '', notice('Planning…', 'info'));
  piccolo(['FAMILY', 'DRYRUN', verb, ...prefixes]).then((plan) => {
    const moves = plan.moves.length ? `About ${bytes(plan.bytes)} will move while the cluster serves.` : 'No keys will move.';
    patch(preview, notice(moves, 'info'));
  }, (error) => patch(preview, notice(error)));
  ask({ title, body: [h('p', 'mono', prefixes.join(' ')), h('p', '', effect), preview], verb: 'Apply' },
    (closed, report) => administer(['FAMILY', verb, ...prefixes], closed, report).then(onAccepted));
}

/** @type {(status: import('../cluster.js').Status, onAccepted?: () => void) => import('./alerts.js').Alert[]} */
export function spanningAlerts({ spanning }, onAccepted) {
  return spanning.map(({ prefixes }) => ({
    tone: 'info',
    title: `Requests on ${prefixes.join(' ')} keep spanning shards`,
    detail: 'They are faster if a key family keeps their keys on one shard.',
    action: button('Keep together', () => change('ADD', prefixes, onAccepted)),
  }));
}

/** @param {Family} family */
function origin({ prefixes, observed }) {
  if (!observed.length) return 'added';
  return observed.length === prefixes.length ? 'observed' : 'added, observed';
}

/** @param {() => void} onAccepted */
function ruleForm(onAccepted) {
  const input = h('input', { class: 'grow', required: true, placeholder: 'Prefixes, such as jobs:mail: stats:', 'aria-label': 'Prefixes' });
  const placement = select('Placement', [['ADD', 'On one shard'], ['SPREAD', 'Spread']]);
  input.oninput = () => input.setCustomValidity('');
  function submit() {
    try {
      change(placement.value, splitWords(input.value.trim()).map(decode), onAccepted);
    } catch (error) {
      input.setCustomValidity(String(error));
      input.reportValidity();
    }
  }
  return form('row controls', submit, input, placement, h('button', 'primary', 'Add rule'));
}

/** @returns {import('../dom.js').View} */
export function families() {
  /** @type {Source<Family[]>} Listing measures the data, so it is not repeated periodically. */
  const source = new Source('the families', async () => (await piccolo(['FAMILY', 'LIST'])).families, Infinity);
  const measure = () => source.expire();
  const [above, list] = [h('div', 'stack'), h('div')];
  /** @type {number | undefined} */
  let settledEpoch;
  function draw() {
    const now = status.value;
    // Any change of rules or placement makes a new cluster map.
    if (now && !now.resize) {
      if (settledEpoch !== undefined && settledEpoch !== now.cluster.epoch) measure();
      settledEpoch = now.cluster.epoch;
    }
    patch(above, now && alertList(spanningAlerts(now, measure)), now?.resize && resizeCard(now));
    const measured = source.isLoading ? 'measuring…' : source.value && `estimated at ${dateTime(source.updatedAt)}`;
    patch(list, card('Key families', h('div', 'row', h('span', '', measured), button('Measure again', measure, 'small')),
      source.value && wideTable(source.value, 'No rules: all keys are spread by their slots.', [
        ['Prefixes', (family) => family.prefixes.join(' '), 'mono wrap'],
        ['Shard', (family) => (family.placement === 'spread' ? 'all' : String(family.shard ?? 'moving'))],
        ['Data', (family) => bytes(family.bytes), 'right'],
        ['Recent requests', (family) => integer(family.requests), 'right'],
        ['Rule', origin],
        ['', (family) => button('Remove', () => change('REMOVE', family.prefixes, measure), 'small'), 'action'],
      ])));
  }
  const note = h('p', 'muted', 'A family is a key prefix with a placement rule. Scripts and transactions are fastest when their keys share a shard.');
  return { element: h('div', 'stack', above, note, ruleForm(measure), list), sources: [status, source], draw };
}
