// Conditions that need an operator, each with its remedy.

import { h } from '../dom.js';
import { icon } from '../icons.js';

/**
 * @typedef {object} Alert
 * @property {'bad' | 'warn' | 'info'} tone
 * @property {string} title
 * @property {string} [detail]
 * @property {string} [command] For a shell.
 * @property {HTMLElement} [action] A button or a link.
 */

const TONES = ['bad', 'warn', 'info'];

/** @param {string} command */
export const commandLine = (command) => h('code', 'mono command', command);

/** @param {Alert[]} alerts Shown by severity, and otherwise in order. */
export function alertList(alerts) {
  const sorted = alerts.toSorted((a, b) => TONES.indexOf(a.tone) - TONES.indexOf(b.tone));
  return sorted.length > 0 && h('ul', { class: 'card alerts', 'aria-label': 'Alerts' },
    ...sorted.map(({ tone, title, detail, command, action }) => h('li', tone,
      h('span', 'seal', icon(tone)),
      h('div', 'grow', h(detail ? 'h2' : 'p', '', title), detail && h('p', '', detail), command && commandLine(command)),
      action)));
}
