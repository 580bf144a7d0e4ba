// Time series charts in SVG. The legend shows the latest values, or those under the pointer.

import { card, h, patch, svg } from './dom.js';
import { bytes, clock } from './format.js';

/**
 * @typedef {{ format: import('./format.js').Format, top?: number }} Axis With `top`, it ends there and higher values are clipped.
 * @typedef {{ label: string, values: (number | null)[] }} Line One value for each time.
 * @typedef {Axis & { title: string, caption: string, lines: Line[] }} Plot
 */

const MARGIN = { left: 62, right: 6, top: 10, bottom: 24 };
const TIME_LABEL_WIDTH = 68;
const TIME_STEPS_SECONDS = [15, 30, 60, 120, 300, 600, 1200, 1800];
/** No line joins samples that are further apart. */
const GAP_MS = 10_000;
/** Further lines repeat the colours, dashed. */
const COLOURS = 8;

/**
 * Round values from 0 to at least `highest`.
 * @type {(highest: number, isBytes: boolean) => number[]}
 */
function valueTicks(highest, isBytes) {
  const least = highest / 4;
  const base = isBytes ? 2 : 10;
  const power = base ** Math.floor(Math.log(least) / Math.log(base));
  const step = power * ([1, 2, 5].find((factor) => factor * power >= least) ?? 10);
  return Array.from({ length: Math.ceil(highest / step) + 1 }, (_, index) => index * step);
}

/** @type {(start: number, end: number, most: number) => number[]} */
function timeTicks(start, end, most) {
  const step = 1000 * (TIME_STEPS_SECONDS.find((seconds) => seconds * 1000 * most >= end - start) ?? 3600);
  const first = Math.ceil(start / step);
  return Array.from({ length: Math.floor(end / step) - first + 1 }, (_, index) => (first + index) * step);
}

/**
 * Splits a line where it has no value.
 * @type {(times: number[], line: Line) => [time: number, value: number][][]}
 */
function runs(times, { values }) {
  /** @type {[number, number][][]} */
  const found = [[]];
  values.forEach((value, index) => {
    if (value === null || times[index] - times[index - 1] > GAP_MS) found.push([]);
    if (value !== null) found[found.length - 1].push([times[index], value]);
  });
  return found.filter((run) => run.length);
}

/** @param {number} index */
const seriesClass = (index) => `series-${index % COLOURS}${index < COLOURS ? '' : ' dashed'}`;

class Chart {
  #title = h('span');
  #caption = h('span');
  #plot = svg('svg', { class: 'plot', role: 'img' });
  #legend = h('div', 'legend');
  /** @type {number | null} */
  #pointerX = null;
  element = card(this.#title, this.#caption, h('div', 'chart', this.#plot, this.#legend));

  /** @type {(plot: Plot, times: number[], spanMs: number) => void} */
  draw(plot, times, spanMs) {
    this.#plot.onpointermove = this.#plot.onpointerleave = (event) => {
      this.#pointerX = event.type === 'pointermove' ? event.clientX - this.#plot.getBoundingClientRect().left : null;
      this.draw(plot, times, spanMs);
    };
    const [{ format, lines }, pointerX] = [plot, this.#pointerX];
    const { width, height } = this.#plot.getBoundingClientRect();
    const [left, right, bottom] = [MARGIN.left, width - MARGIN.right, height - MARGIN.bottom];
    const end = times.at(-1) ?? Date.now();
    const highest = plot.top ?? Math.max(0, ...lines.map(({ values }) => Math.max(...values.map(Number))));
    const ticks = valueTicks(highest || 3, format === bytes);
    /** @param {number} time */
    const x = (time) => right - Math.min(1, (end - time) / spanMs) * (right - left);
    /** @param {number} value */
    const y = (value) => bottom - Math.min(1, value / ticks[ticks.length - 1]) * (bottom - MARGIN.top);

    const grid = ticks.map((tick) => svg('g', {},
      svg('path', { class: 'grid', d: `M${left} ${Math.round(y(tick)) + 0.5}H${right}` }),
      svg('text', { x: left - 10, y: y(tick) + 4, 'text-anchor': 'end' }, tick ? highest > 0 && format(tick) : '0')));
    const labels = timeTicks(end - spanMs, end, (right - left) / TIME_LABEL_WIDTH)
      .map((time) => svg('text', { x: x(time), y: height - 5, 'text-anchor': 'middle' }, clock(time)));
    const paths = lines.map((line, index) => {
      // "h0" makes a dot of a single point.
      const parts = runs(times, line).map((run) =>
        [`M${run.map(([time, value]) => `${x(time).toFixed(1)} ${y(value).toFixed(1)}`).join('L')}h0`, x(run[0][0])]);
      return parts.length > 0 && svg('g', { class: seriesClass(index) },
        lines.length <= 3 && svg('path', { class: 'area', d: parts.map(([d, start]) => `${d}V${bottom}H${start}z`).join('') }),
        svg('path', { class: 'line', d: parts.map(([d]) => d).join('') }));
    });
    const pointed = pointerX === null ? -1 : times.findIndex((time) => x(time) >= pointerX);
    const cursor = pointed >= 0 && svg('path', { class: 'cursor', d: `M${x(times[pointed])} ${MARGIN.top}V${bottom}` });

    this.#plot.ariaLabel = plot.title;
    patch(this.#title, plot.title);
    patch(this.#plot, ...grid, ...labels, ...paths, cursor);
    patch(this.#caption, cursor ? clock(times[pointed]) : plot.caption);
    patch(this.#legend, ...lines.map(({ label, values }, index) => h('span', seriesClass(index), label, h('b', '', format(values.at(pointed))))));
  }
}

export class ChartGrid {
  element = h('div', 'charts');
  /** @type {Chart[]} */
  #charts = [];

  /** @type {(plots: Plot[], frames: { time: number }[], seconds: number) => void} */
  show(plots, frames, seconds) {
    if (plots.length !== this.#charts.length) {
      this.#charts = plots.map(() => new Chart());
      this.element.replaceChildren(...this.#charts.map((chart) => chart.element));
    }
    const times = frames.map(({ time }) => time);
    plots.forEach((plot, index) => this.#charts[index].draw(plot, times, 1000 * seconds));
  }
}
