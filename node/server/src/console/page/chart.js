// A line chart of the last two minutes.

import { h, patch, svg } from './dom.js';
import { clock } from './format.js';
import { CHART_MS } from './monitor.js';
import { card } from './widgets.js';

/** @import {Histograms} from './metrics.js' */
/** @import {Monitor} from './monitor.js' */
/** @typedef {{label: string, value: (rates: Histograms) => number | undefined}} Series */

/** The plot's coordinates run from 0 to this value in both directions. The browser stretches them to fit. */
const EXTENT = 1000;
/** Points that are further apart in time are not connected. */
const GAP_MS = 6000;

/**
 * Creates a chart. Its legend shows the latest values, or the values under the pointer.
 * @param {string} title
 * @param {Series[]} series
 * @param {(value: number) => string} format
 * @param {number} topMin The smallest top value of the vertical axis.
 */
export function createChart(title, series, format, topMin) {
  /** @type {Monitor['points']} */
  let points = [];
  /** @type {number | undefined} The pointer's horizontal position. */
  let pointer;
  const plot = svg('svg', { viewBox: `0 0 ${EXTENT} ${EXTENT}`, preserveAspectRatio: 'none', 'aria-hidden': 'true' });
  const [scale, legend, time] = [
    h('div', { class: 'scale' }),
    h('dl', { class: 'legend' }),
    h('span', { class: 'muted' }),
  ];
  plot.onpointermove = (event) => {
    const { left, width } = plot.getBoundingClientRect();
    pointer = ((event.clientX - left) / width) * EXTENT;
    draw();
  };
  plot.onpointerleave = () => {
    pointer = undefined;
    draw();
  };

  function draw() {
    const end = points.at(-1)?.time ?? 0;
    const xs = points.map((point) => EXTENT * (1 - (end - point.time) / CHART_MS));
    const values = series.map(({ value }) => points.map(({ rates }) => rates && value(rates)));
    const top = roundUp(Math.max(topMin, ...values.flat().map((value) => value ?? 0)));
    const distances = xs.map((x) => Math.abs(x - (pointer ?? EXTENT)));
    const shown = distances.indexOf(Math.min(...distances));
    const lines = values.map((line, index) => {
      const runs = connectedRuns(points, line).map((run) =>
        run.map((at) => [xs[at], EXTENT * (1 - (line[at] ?? 0) / top)]),
      );
      // The final `h0` makes a single point visible.
      const outline = runs.map((run) => `M${run.join('L')}h0`).join('');
      const area = runs.map((run) => `M${run[0][0]},${EXTENT}L${run.join('L')}V${EXTENT}z`).join('');
      return svg(
        'g',
        { class: `series-${index}` },
        svg('path', { class: 'area', d: area }),
        svg('path', { class: 'line', d: outline }),
      );
    });
    const grid = svg('path', { class: 'grid', d: [0, EXTENT / 2, EXTENT].map((y) => `M0,${y}H${EXTENT}`).join('') });
    const isPointing = pointer !== undefined && shown >= 0;
    patch(plot, grid, lines.reverse(), isPointing && svg('path', { class: 'cursor', d: `M${xs[shown]},0V${EXTENT}` }));
    patch(
      scale,
      [format(top), format(top / 2), '0'].map((text) => h('span', {}, text)),
    );
    patch(time, isPointing && clock(points[shown].time));
    const entries = series.map(({ label }, index) => {
      const value = values[index][shown];
      return h(
        'div',
        { class: `series-${index}` },
        h('dt', {}, label),
        h('dd', {}, value === undefined ? '–' : format(value)),
      );
    });
    patch(legend, entries);
  }

  const times = h(
    'div',
    { class: 'times' },
    ['2 min ago', '1 min ago', 'now'].map((text) => h('span', {}, text)),
  );
  return {
    element: card(title, time, legend, h('div', { class: 'chart' }, scale, plot, times)),
    /** @param {Monitor['points']} latest */
    update(latest) {
      points = latest;
      draw();
    },
  };
}

/**
 * Splits the indexes of the points that have a value into runs that a line connects.
 * @param {Monitor['points']} points
 * @param {(number | undefined)[]} values
 */
function connectedRuns(points, values) {
  /** @type {number[][]} */
  const runs = [];
  values.forEach((value, at) => {
    if (value === undefined) return;
    if (values[at - 1] === undefined || points[at].time - points[at - 1].time > GAP_MS) runs.push([]);
    runs[runs.length - 1].push(at);
  });
  return runs;
}

/**
 * Rounds up to a number whose half is also a round number.
 * @param {number} value
 */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 3, 4, 6, 8].find((step) => step * unit >= value) ?? 10);
}
