// Modal dialogs, and fields that edit bytes.

import { button, form, h, notice, patch } from './dom.js';
import { encode, escapeBytes, plain, unescapeBytes } from './text.js';

/**
 * Runs `action` once the user confirms. If it fails, the dialog stays open and shows the error.
 * @param {{ title: string, body: import('./dom.js').Child[], verb: string, danger?: boolean,
 *   explain?: (error: unknown) => HTMLElement }} options
 * @param {(closed: AbortSignal, report: (progress: string) => void) => Promise<unknown>} action
 */
export function ask({ title, body, verb, danger, explain = notice }, action) {
  const closed = new AbortController();
  const outcome = h('div');
  const confirm = h('button', danger ? 'primary danger' : 'primary', verb);
  async function submit() {
    if (confirm.disabled) return;
    confirm.disabled = true;
    try {
      await action(closed.signal, (progress) => patch(outcome, notice(progress, 'warn')));
      dialog.close();
    } catch (error) {
      outcome.replaceChildren(explain(error));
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

/** @param {string} text Only \xNN and \\ are escapes; any other backslash stands for itself. */
const unescapeField = (text) => unescapeBytes(text.replace(/\\\\|\\(?!x[0-9a-fA-F]{2})/g, '\\\\'));

/**
 * Enter submits the field's form, unless the text already has several lines. Shift+Enter always adds a line.
 * @param {string} label
 * @param {Uint8Array} bytes
 */
export function bytesField(label, bytes = new Uint8Array(), rows = 1) {
  const text = plain(bytes);
  const input = h('textarea', { rows, spellcheck: 'false', 'aria-label': label });
  input.value = text ?? escapeBytes(bytes).replaceAll('\\"', '"');
  input.onkeydown = (event) => {
    if (event.key !== 'Enter' || event.shiftKey || event.isComposing || input.value.includes('\n')) return;
    event.preventDefault();
    // The key may still be down from opening the dialog.
    if (!event.repeat) input.form?.requestSubmit();
  };
  const hint = rows > 1 && h('span', 'detail', 'Shift+Enter adds a line.');
  return {
    input,
    element: h('label', '', text === null ? `${label} (binary: \\xNN is a byte, and \\\\ a backslash)` : label, input, hint),
    read: () => (text === null ? unescapeField(input.value) : encode(input.value)),
  };
}
