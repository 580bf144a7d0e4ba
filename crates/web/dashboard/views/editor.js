// Edits one stored value: a string, a part of a JSON document, or an element. The text stays until it is saved or discarded.

import { ask, bytesField } from '../dialog.js';
import { badge, button, form, h, notice } from '../dom.js';
import { VALUE_BYTES_MAX, valueCell } from './value.js';

/** @import { Command } from '../api.js' */
/** @import { Check, Context } from '../save.js' */
/** @typedef {Uint8Array} Bytes */
/**
 * @typedef {object} Target
 * @property {Command} read
 * @property {Bytes} loaded Its reply when the value was shown.
 * @property {Context} [context] As it was then.
 * @property {string} [shifted] If only a position selects the value, the error after any change. It allows no Overwrite.
 * @property {(reply: Bytes) => Bytes} [unwrap] Takes the value out of such a reply. Throws unless there is exactly one.
 * @property {(value: Bytes, loaded: Bytes) => Command} write
 */
/**
 * @typedef {object} Owner The panel of the key.
 * @property {(write: Command, check: Check) => Promise<unknown>} save
 * @property {() => Promise<void>} showSaved
 * @property {() => Promise<void>} reload
 */

/** @type {Map<string, { field: ReturnType<typeof bytesField>, loaded: Bytes, context?: Context }>} Unsaved text outlasts its editor. */
export const drafts = new Map();

/** Another client has changed the value or its context. */
class Conflict extends Error {
  /**
   * @param {string} message
   * @param {{ value: Bytes, accept: () => void }} [stored] The current value, and what lets the next save replace it.
   */
  constructor(message, stored) {
    super(message);
    this.stored = stored;
  }
}

/**
 * That the value is still the loaded one.
 * @type {(target: Omit<Target, 'write'>) => Check}
 */
export function unchanged(target) {
  const { read, loaded, context, shifted, unwrap } = target;
  /** @type {Check['explain']} */
  function explain(reply) {
    const value = reply && (unwrap ? unwrap(reply) : reply);
    if (shifted) return new Conflict(shifted);
    if (!value) return new Error('Not saved: it no longer exists.');
    const accept = () => Object.assign(target, { loaded: reply });
    const message = 'Another client has changed this value since it was loaded, so nothing was written.';
    return new Conflict(message, { value, accept });
  }
  return { read, expected: loaded, context, explain };
}

/** @type {(error: unknown, ...choices: HTMLElement[]) => HTMLElement} For a form, which Overwrite submits. */
function failure(error, ...choices) {
  if (!(error instanceof Conflict)) return notice(error);
  const { stored } = error;
  const overwrite = stored && stored.value.length <= VALUE_BYTES_MAX
    && Object.assign(h('button', 'danger', 'Overwrite'), { onclick: stored.accept });
  return h('div', 'stack conflict', notice(error),
    stored && h('div', '', h('p', 'muted', 'Stored now'), h('div', 'mono', valueCell(stored.value))),
    h('div', 'row end', ...choices, overwrite));
}

/** @type {(target: Target, value: Bytes, owner: Owner) => Promise<unknown>} */
const saveValue = (target, value, owner) => owner.save(target.write(value, target.loaded), unchanged(target));

/** @type {(title: string, field: ReturnType<typeof bytesField>, target: Target, owner: Owner) => void} */
export function editInDialog(title, field, target, owner) {
  const reload = button('Discard and reload', () => {
    reload.closest('dialog')?.close();
    owner.reload();
  });
  ask({ title, body: [field.element], verb: 'Save', explain: (error) => failure(error, reload) },
    () => saveValue(target, field.read(), owner).then(owner.showSaved));
}

/**
 * @param {string} id Names the value among the drafts.
 * @param {Bytes} value
 * @param {Target} target
 * @param {Owner} owner
 */
export function editor(id, value, target, owner) {
  const draft = drafts.get(id) ?? { field: bytesField('Value', value, 16), loaded: target.loaded, context: target.context };
  const { field, loaded, context } = draft;
  Object.assign(target, { loaded, context });
  const discard = button('Discard and reload', () => {
    drafts.delete(id);
    owner.reload();
  });
  const [outcome, state] = [h('div'), h('div', 'row')];
  const footer = h('footer', '', state, h('button', 'primary', 'Save'));
  function keep() {
    drafts.set(id, draft);
    state.replaceChildren(badge('Modified', 'warn'), discard);
  }
  field.input.oninput = keep;
  if (drafts.has(id)) keep();
  async function submit() {
    if (field.input.readOnly) return;
    // Text that is typed now would be lost when the saved value is shown.
    field.input.readOnly = true;
    try {
      await saveValue(target, field.read(), owner);
      drafts.delete(id);
      await owner.showSaved();
    } catch (error) {
      outcome.replaceChildren(failure(error));
      footer.scrollIntoView({ block: 'nearest' });
    }
    field.input.readOnly = false;
  }
  return form('stack padded', submit, field.element, outcome, footer);
}

/** @type {(id: string, title: string) => HTMLElement} A draft that no editor shows. */
export function unsavedText(id, title) {
  const discard = button('Discard', () => {
    drafts.delete(id);
    element.remove();
  }, 'small');
  const element = h('div', 'stack padded', h('div', 'row', badge(title, 'warn'), discard),
    h('pre', 'mono', drafts.get(id)?.field.input.value));
  return element;
}
