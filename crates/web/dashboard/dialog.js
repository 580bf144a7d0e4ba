// Modal dialogs, and fields that edit bytes.

import { button, form, h, notice, patch } from './dom.js';
import { encode, escapeBytes, plain, unescapeBytes } from './text.js';

/**
 * Runs `action` once the user confirms. If it fails, the dialog stays open and shows the error.
 * @param {{ title: string, body: import('./dom.js').Child[], verb: string, danger?: boolean }} options
 * @param {(closed: AbortSignal, report: (progress: string) => void) => Promise<unknown>} action
 */
export function ask({ title, body, verb, danger }, action) {
  const closed = new AbortController();
  const outcome = h('div');
  const confirm = h('button', danger ? 'primary danger' : 'primary', verb);
  async function submit() {
    confirm.disabled = true;
    try {
      await action(closed.signal, (progress) => patch(outcome, notice(progress, 'warn')));
      dialog.close();
    } catch (error) {
      patch(outcome, notice(error));
      confirm.disabled = false;
    }
  }
  const buttons = h('footer', '', button('Cancel', () => dialog.close()), confirm);
  const content = form('stack', submit, h('h2', '', title), ...body, outcome, buttons);
  const dialog = h('dialog', { 'aria-label': title }, content);
  dialog.onclose = () => {
    closed.abort();
    dialog.remove();
  };
  document.body.append(dialog);
  dialog.showModal();
}

/**
 * @param {string} label
 * @param {Uint8Array} bytes
 */
export function bytesField(label, bytes = new Uint8Array(), rows = 1) {
  const text = plain(bytes);
  const input = h('textarea', { rows, spellcheck: 'false', 'aria-label': label });
  input.value = text ?? escapeBytes(bytes);
  return {
    input,
    element: h('label', '', text === null ? `${label} (binary, with \\xNN escapes)` : label, input),
    read: () => (text === null ? unescapeBytes(input.value) : encode(input.value)),
  };
}
