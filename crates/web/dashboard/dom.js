// Builds elements. Strings always become text nodes, never markup.

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {Record<string, string | number | boolean>} Attributes */
/** @typedef {'good' | 'warn' | 'bad' | 'info'} Tone */
/**
 * The frame polls the sources, and calls `draw` after each result. It greys the page out while the first source fails.
 * A page that loads its own data has `refresh` instead, which is called every second.
 * @typedef {{ element: HTMLElement, sources?: import('./source.js').Source<unknown>[], draw?: () => void,
 *   refresh?: () => Promise<void> }} View
 */

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes | string} attributes A string is the class.
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  const all = typeof attributes === 'string' ? { class: attributes || false } : attributes;
  for (const [name, value] of Object.entries(all)) {
    if (value !== false) element.setAttribute(name, value === true ? '' : String(value));
  }
  for (const child of children) if (child) element.append(child);
  return element;
}

/**
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {Attributes | string} attributes
 * @param {Child[]} children
 */
export function h(tag, attributes = '', ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** @type {(tag: string, attributes: Attributes, ...children: Child[]) => SVGElement} */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

/**
 * Like `replaceChildren`, but reuses the existing nodes, so that focus, selection and scrolling survive a refresh.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function patch(parent, ...children) {
  const wanted = children.flatMap((child) => (child ? [typeof child === 'string' ? new Text(child) : child] : []));
  const existing = [...parent.childNodes];
  existing.slice(wanted.length).forEach((node) => node.remove());
  wanted.forEach((node, index) => {
    const old = existing[index];
    if (!old) parent.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (old instanceof Element && node instanceof Element) patchElement(old, node);
    else if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
  });
}

/** @type {(old: Element, wanted: Element) => void} */
function patchElement(old, wanted) {
  for (const name of old.getAttributeNames()) if (!wanted.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of wanted.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  if (old instanceof HTMLElement && wanted instanceof HTMLElement) old.onclick = wanted.onclick;
  patch(old, ...wanted.childNodes);
}

/** @type {(label: Child, onclick: () => unknown, kind?: string) => HTMLButtonElement} */
export function button(label, onclick, kind = '') {
  return Object.assign(h('button', { type: 'button', class: kind }, label), { onclick });
}

/** @type {(kind: string, submit: () => unknown, ...children: Child[]) => HTMLFormElement} */
export function form(kind, submit, ...children) {
  const element = h('form', kind, ...children);
  element.onsubmit = (event) => {
    event.preventDefault();
    submit();
  };
  return element;
}

/** @type {(label: string, options: [value: string, text: string][], value?: string) => HTMLSelectElement} */
export function select(label, options, value = options[0][0]) {
  const children = options.map(([each, text]) => h('option', { value: each, selected: each === value }, text));
  return h('select', { 'aria-label': label }, ...children);
}

/** @type {(text: string, kind?: string) => HTMLElement} */
export const badge = (text, kind = '') => h('span', `badge ${kind}`, text);

/** @type {(problem: unknown, tone?: Tone) => HTMLElement} */
export function notice(problem, tone = 'bad') {
  return h('p', { class: `notice ${tone}`, role: 'alert' }, String(problem instanceof Error ? problem.message : problem));
}

/** @type {(title: Child, aside: Child, ...children: Child[]) => HTMLElement} */
export function card(title, aside, ...children) {
  return h('section', 'card', h('header', '', h('h2', '', title), h('div', 'aside', aside)), ...children);
}

/**
 * @template Row
 * @param {Row[]} rows
 * @param {string} empty Shown when there are no rows.
 * @param {[title: string, cell: (row: Row) => Child, kind?: string][]} columns
 */
export function table(rows, empty, columns) {
  if (!rows.length) return h('p', 'empty', empty);
  const head = h('tr', '', ...columns.map(([title, , kind]) => h('th', kind, title)));
  const body = rows.map((row) => h('tr', '', ...columns.map(([title, cell, kind]) =>
    h('td', { class: kind ?? false, 'data-title': title }, cell(row)))));
  return h('div', 'scroll', h('table', '', h('thead', '', head), h('tbody', '', ...body)));
}

/**
 * A table whose rows become blocks on a narrow screen. A column of the kind `action` is always in view.
 * @type {typeof table}
 */
export const wideTable = (rows, empty, columns) => h('div', 'wide', table(rows, empty, columns));
