// Slot ranges, and the progress or suggestion of a resize.

import { card, h, notice } from '../dom.js';
import { bytes, integer, plural } from '../format.js';

const RANGES_SHOWN = 3;

/** @param {import('../cluster.js').Shard} shard */
export function slotRanges({ slots = [] }) {
  const all = slots.map(([first, last]) => (first === last ? `${first}` : `${first}–${last}`));
  const more = all.length > RANGES_SHOWN ? ` and ${all.length - RANGES_SHOWN} more` : '';
  return h('span', { title: all.join(', ') }, all.slice(0, RANGES_SHOWN).join(', ') + more || 'none');
}

/** @param {import('../cluster.js').Status} status */
export function resizeCard({ resize, suggested_shards: suggested }) {
  if (!resize) {
    const advice = `Some nodes hold no data. To spread it over all nodes, run: piccolo shard resize ${suggested}`;
    return Boolean(suggested) && notice(advice, 'warn');
  }
  // A change of key families moves no whole slots.
  const [value, max] = resize.slots ? [resize.slots_moved, resize.slots] : [resize.bytes_moved, resize.bytes || 1];
  const bar = h('progress', { max, value, class: 'grow', 'aria-label': 'Moved' });
  const slots = resize.slots ? `${integer(resize.slots_moved)} of ${plural(resize.slots, 'slot')}, ` : '';
  return card(`Resizing to ${plural(resize.shards, 'shard')}`, resize.step, h('ul', 'lines',
    h('li', '', bar, `${slots}${bytes(resize.bytes_moved)} of ${bytes(resize.bytes)}`),
    resize.family_moves_left > 0 && h('li', '', `${plural(resize.family_moves_left, 'move')} of key families left`),
    resize.waiting && h('li', 'dot warn', `Waiting: ${resize.waiting}`)));
}
