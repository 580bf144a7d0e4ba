// Shows a collection one page at a time.

import { button, h, notice, patch } from '../dom.js';
import { decode } from '../text.js';

/** @import { Reply } from '../api.js' */

export const PAGE = 100;

/**
 * A page of rows that begin with a stream ID or an array index, and the next cursor. Takes up to one row more than a page.
 * @type {(rows: Reply[][]) => [Reply[][], string]}
 */
export const byId = (rows) => [rows.slice(0, PAGE), rows.length > PAGE ? decode(rows[PAGE][0]) : '0'];

/**
 * A page of rows, and the offset of the next. Takes the rows from the cursor on; one more than a page is enough.
 * @type {(rows: Reply[], cursor: string) => [Reply[], string]}
 */
export const byOffset = (rows, cursor) => [rows.slice(0, PAGE), rows.length > PAGE ? String(Number(cursor) + PAGE) : '0'];

/**
 * @template Row
 * @param {(cursor: string) => Promise<[rows: Row[], next: string]>} read The cursor starts and ends as "0".
 * @param {(rows: Row[]) => HTMLElement} draw
 * @param {string[]} cursors Those of the pages up to the current one. Updated in place.
 */
export async function pager(read, draw, cursors = ['0']) {
  const [body, controls] = [h('div'), h('div')];
  /** @type {(label: string, path: string[], disabled: boolean) => HTMLElement} */
  const turn = (label, path, disabled) => Object.assign(button(label, () => open(path), 'small'), { disabled });
  /** @param {string[]} path */
  async function open(path) {
    try {
      const [rows, next] = await read(path[path.length - 1]);
      const [isFirst, isLast] = [path.length === 1, next === '0'];
      cursors.splice(0, Infinity, ...path);
      body.replaceChildren(draw(rows));
      patch(controls, !(isFirst && isLast) && h('footer', 'pager', h('span', 'muted grow', `Page ${path.length}`),
        turn('Previous', path.slice(0, -1), isFirst), turn('Next', [...path, next], isLast)));
    } catch (error) {
      body.replaceChildren(notice(error));
    }
  }
  await open([...cursors]);
  return h('div', 'paged', body, controls);
}
