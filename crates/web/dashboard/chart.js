// A time series chart in SVG. The legend shows the latest values, or those under the pointer.

import { card, h, patch, svg } from './dom.js';
import { bytes, clock } from './format.js';

/** @typedef {{ time: number } & Record<string, number | null>} Sample */
/** @typedef {{ title: string, unit: string, format: import('./format.js').Format, series: Record<string, string> }} Spec */

const MARGIN = { left: 62, right: 6, top: 10, bottom: 24 };
const TIME_LABEL_WIDTH = 68;
const TIME_STEPS_SECONDS = [15, 30, 60, 120, 300, 600, 1200, 1800];

/**
 * Round values from 0 to at least `highest`.
 * @type {(highest: number, isBytes: boolean) => number[]}
 */
function valueTicks(highest, isBytes) {
  const least = highest / 4;
  const base = isBytes ? 2 : 10;
  const power = base ** Math.floor(Math.log(least) / Math.log(base));
  const step = power * ([1, 2, 5].find((factor) => factor * power >= least) ?? 10);
  return Array.from({ length: Math.floor(highest / step) + 2 }, (_, index) => index * step);
}

/** @type {(start: number, end: number, most: number) => number[]} */
function timeTicks(start, end, most) {
  const step = 1000 * (TIME_STEPS_SECONDS.find((seconds) => seconds * 1000 * most >= end - start) ?? 3600);
  const first = Math.ceil(start / step);
  return Array.from({ length: Math.floor(end / step) - first + 1 }, (_, index) => (first + index) * step);
}

/**
 * Splits a series where it has no value.
 * @type {(samples: Sample[], field: string) => [time: number, value: number][][]}
 */
function runs(samples, field) {
  /** @type {[number, number][][]} */
  const found = [[]];
  for (const { time, [field]: value } of samples) {
    if (value == null) found.push([]);
    else found[found.length - 1].push([time, value]);
  }
  return found.filter((run) => run.length);
}

export class Chart {
  #plot = svg('svg', { class: 'plot', role: 'img' });
  #legend = h('div', 'legend');
  #caption = h('span');
  /** @type {Sample[]} */
  #samples = [];
  #spanMs = 1;
  /** @type {number | null} */
  #pointerX = null;

  /** @param {Spec} spec */
  constructor(spec) {
    this.spec = spec;
    this.element = card(spec.title, this.#caption, h('div', 'chart', this.#plot, this.#legend));
    this.#plot.ariaLabel = spec.title;
    this.#plot.onpointermove = this.#plot.onpointerleave = (event) => {
      this.#pointerX = event.type === 'pointermove' ? event.clientX - this.#plot.getBoundingClientRect().left : null;
      this.#draw();
    };
  }

  /** @type {(samples: Sample[], spanMs: number) => void} */
  show(samples, spanMs) {
    this.#samples = samples.filter(({ time }) => time >= samples[samples.length - 1].time - spanMs);
    this.#spanMs = spanMs;
    this.#draw();
  }

  #draw() {
    const { format, series, unit } = this.spec;
    const [samples, pointerX, fields] = [this.#samples, this.#pointerX, Object.keys(series)];
    const { width, height } = this.#plot.getBoundingClientRect();
    const [left, right, bottom] = [MARGIN.left, width - MARGIN.right, height - MARGIN.bottom];
    const end = samples.at(-1)?.time ?? Date.now();
    const highest = Math.max(0, ...fields.flatMap((field) => samples.map((sample) => sample[field] ?? 0)));
    const ticks = valueTicks(highest || 3, format === bytes);
    /** @param {number} time */
    const x = (time) => right - ((end - time) / this.#spanMs) * (right - left);
    /** @param {number} value */
    const y = (value) => bottom - (value / ticks[ticks.length - 1]) * (bottom - MARGIN.top);

    const grid = ticks.map((tick) => svg('g', {},
      svg('path', { class: 'grid', d: `M${left} ${Math.round(y(tick)) + 0.5}H${right}` }),
      svg('text', { x: left - 10, y: y(tick) + 4, 'text-anchor': 'end' }, tick ? highest > 0 && format(tick) : '0')));
    const times = timeTicks(end - this.#spanMs, end, (right - left) / TIME_LABEL_WIDTH)
      .map((time) => svg('text', { x: x(time), y: height - 5, 'text-anchor': 'middle' }, clock(time)));
    const lines = fields.map((field, index) => svg('g', { class: `series-${index}` },
      ...runs(samples, field).flatMap((run) => {
        // "h0" makes a dot of a single point.
        const d = `M${run.map(([time, value]) => `${x(time).toFixed(1)} ${y(value).toFixed(1)}`).join('L')}h0`;
        const area = svg('path', { class: 'area', d: `${d}V${bottom}H${x(run[0][0])}z` });
        return [area, svg('path', { class: 'line', d })];
      })));
    const pointed = pointerX === null ? undefined : samples.find(({ time }) => x(time) >= pointerX);
    const cursor = pointed && svg('path', { class: 'cursor', d: `M${x(pointed.time)} ${MARGIN.top}V${bottom}` });

    patch(this.#plot, ...grid, ...times, ...lines, cursor);
    patch(this.#caption, pointed ? clock(pointed.time) : unit);
    patch(this.#legend, ...fields.map((field, index) =>
      h('span', `series-${index}`, series[field], h('b', '', format((pointed ?? samples.at(-1))?.[field])))));
  }
}
