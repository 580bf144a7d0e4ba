// Line icons on a grid of 20 by 20.

import { svg } from './dom.js';

const PATHS = {
  overview: 'M3 3h6v7H3zM12 3h5v4h-5zM12 10h5v7h-5zM3 13h6v4H3z',
  metrics: 'M3 3v14h14M6 13l3-5 3 3 5-6',
  shards: 'm10 3 7 3.5-7 3.5-7-3.5zM3 10l7 3.5 7-3.5M3 13.5 10 17l7-3.5',
  keys: 'M10 13a3.5 3.5 0 1 1-7 0 3.5 3.5 0 0 1 7 0zM9 10.5 16 3.5M14.5 5 17 7.5M12 7.5l2 2',
  search: 'M14 8.5a5.5 5.5 0 1 1-11 0 5.5 5.5 0 0 1 11 0zM12.5 12.5 17 17',
  console: 'm4 5 5 5-5 5M11 15h6',
  slowlog: 'M17 10a7 7 0 1 1-14 0 7 7 0 0 1 14 0zM10 6v4l3 2',
  clients: 'M13 6a3 3 0 1 1-6 0 3 3 0 0 1 6 0zM4 17c0-7 12-7 12 0',
  events: 'M3 5h1M7 5h10M3 10h1M7 10h10M3 15h1M7 15h10',
  families: 'M8 3h4v4H8zM3 13h4v4H3zM13 13h4v4h-4zM10 7v3M5 13v-3h10v3',
  backups: 'M3 4h14v4H3zM4 8v8h12V8M8 11h4',
  info: 'M10 9v6M10 5h0',
  good: 'm5 10.5 3.5 3.5L15 7',
  warn: 'M10 5v6M10 15h0',
  bad: 'm6 6 8 8M14 6l-8 8',
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  return svg('svg', { class: 'icon', viewBox: '0 0 20 20', 'aria-hidden': 'true' }, svg('path', { d: PATHS[name] }));
}
