// The console's list of completions and its syntax hint.

import { complete, loadDocs } from '../command-docs.js';
import { h, patch } from '../dom.js';

/** @import { Doc, Suggestion } from '../command-docs.js' */

export class Completion {
  #list = h('ul', { id: 'completions', role: 'listbox', 'aria-label': 'Completions', tabindex: -1 });
  #hint = h('div', { id: 'syntax', class: 'syntax' });
  element = h('div', 'completion', this.#list, this.#hint);
  /** @type {Doc[]} */
  #docs = [];
  /** @type {Suggestion[]} */
  #suggestions = [];
  /** Negative until an arrow key selects a suggestion, so that Enter runs the line as typed. */
  #selected = -1;
  #problem = '';

  /** @param {HTMLInputElement} input */
  constructor(input) {
    this.input = Object.assign(input, { role: 'combobox', ariaAutoComplete: 'list' });
    input.setAttribute('aria-controls', this.#list.id);
    input.setAttribute('aria-describedby', this.#hint.id);
    input.oninput = () => this.#suggest();
    input.onblur = input.onclick = () => this.close();
    // Keeps the focus in the input.
    this.#list.onmousedown = (event) => event.preventDefault();
    this.close();
    loadDocs()
      .then((docs) => (this.#docs = docs), (error) => (this.#problem = `Completion is off: ${error.message}`))
      .then(() => this.#suggest());
  }

  /** Hides the list. The hint follows the input's current value. */
  close() {
    this.#draw([], -1);
  }

  /**
   * Returns whether the key was meant for the list.
   * @param {KeyboardEvent} event
   */
  handle(event) {
    const [{ key }, { length }, at] = [event, this.#suggestions, this.#selected];
    if (!length) return false;
    if (key === 'ArrowDown') this.#draw(this.#suggestions, (at + 1) % length);
    else if (key === 'ArrowUp') this.#draw(this.#suggestions, (at > 0 ? at : length) - 1);
    else if ((key === 'Tab' && !event.shiftKey) || (key === 'Enter' && at >= 0)) this.#accept(Math.max(at, 0));
    else if (key === 'Escape') this.close();
    else {
      if (['ArrowLeft', 'ArrowRight', 'Home', 'End'].includes(key)) this.close();
      return false;
    }
    event.preventDefault();
    return true;
  }

  #beforeCaret() {
    return this.input.value.slice(0, this.input.selectionEnd ?? undefined);
  }

  #suggest() {
    this.#draw(complete(this.#docs, this.#beforeCaret()).suggestions, -1);
  }

  /** @param {number} index Of the suggestion that replaces the word at the caret. */
  #accept(index) {
    const before = this.#beforeCaret();
    const rest = this.input.value.slice(before.length).match(/^\S* ?/)?.[0] ?? '';
    this.input.setRangeText(`${this.#suggestions[index].word} `, before.search(/(?<!\S)\S*$/), before.length + rest.length, 'end');
    this.#suggest();
  }

  /** @type {(suggestions: Suggestion[], selected: number) => void} */
  #draw(suggestions, selected) {
    [this.#suggestions, this.#selected] = [suggestions, selected];
    patch(this.#list, ...suggestions.map(({ word, summary }, index) => {
      const attributes = { id: `completion-${index}`, role: 'option', 'aria-selected': String(index === selected) };
      return Object.assign(h('li', attributes, h('b', '', word), h('span', '', summary)), { onclick: () => this.#accept(index) });
    }));
    this.#list.hidden = !suggestions.length;
    this.#list.children[Math.max(selected, 0)]?.scrollIntoView({ block: 'nearest' });
    this.input.ariaExpanded = String(suggestions.length > 0);
    this.input.setAttribute('aria-activedescendant', this.#list.children[selected]?.id ?? '');
    const { doc } = complete(this.#docs, this.input.value);
    const note = doc?.summary ?? this.#problem;
    patch(this.#hint, doc && h('p', '', h('b', 'echo', doc.name), ` ${doc.syntax}`), note && h('p', 'hint', note));
  }
}
