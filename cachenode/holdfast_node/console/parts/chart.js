// A live chart of values over time, drawn by uPlot.
import * as format from "../core/format.js";
import { html, useEffect, useRef, useState } from "../core/html.js";
import { useStore } from "../core/store.js";
import { theme } from "../core/theme.js";
import uPlot from "../vendor/uplot.js";

const SPAN_MIN_S = 30;
// Between points that are further apart, the tab was hidden or the node was away: the line has a gap.
const GAP_MS = 12_000;
const TICKS_S = [5, 10, 15, 30, 60, 120, 300, 600, 900, 1200, 1800];
const AXIS_WIDTH = 56;
const TIME_WIDTH = 52;
const FONT = "11px Inter, system-ui, sans-serif";

const toneOf = (line, index) => line.tone ?? String(index + 1);

function columnsOf(points, series) {
  const rows = [];
  points.forEach((point, index) => {
    const before = points[index - 1];
    if (before && point.at - before.at > GAP_MS + (before.stepMs ?? 0)) rows.push({ at: point.at - GAP_MS / 2 });
    rows.push(point);
  });
  const values = (line) => rows.map((row) => (Number.isFinite(row[line.field]) ? row[line.field] : null));
  return [rows.map((row) => row.at / 1000), ...series.map(values)];
}

/** A value between two gaps has no line, so it gets a dot. */
function lonePoints(plot, series) {
  const values = plot.data[series];
  const has = (index) => Number.isFinite(values[index]);
  return [...values.keys()].filter((index) => has(index) && !has(index - 1) && !has(index + 1));
}

/** It is taken from the data, because uPlot stretches the range of a single point over years. */
function timeRange({ data: [times] }) {
  return times.length > 0 ? [Math.min(times[0], times.at(-1) - SPAN_MIN_S), times.at(-1)] : [null, null];
}

/** The end of the axis of values: a round number above `highest`, whose half is round too. */
function topOf(highest, isBytes) {
  if (isBytes) return 2 ** Math.max(10, Math.floor(Math.log2(highest)) + 1);
  if (!highest) return 1;
  const magnitude = 10 ** Math.floor(Math.log10(highest));
  return [2, 3, 4, 6, 8, 10].find((step) => step * magnitude > highest) * magnitude;
}

/** A label at the right edge would be cut off. */
function timeLabels(plot, ticks, _axis, _space, stepS) {
  const label = (seconds) => format.clock(seconds * 1000).slice(0, stepS < 60 ? 8 : 5);
  const fits = (seconds) => plot.valToPos(seconds, "x") < plot.width - AXIS_WIDTH - TIME_WIDTH / 2;
  return ticks.map((seconds) => (fits(seconds) ? label(seconds) : ""));
}

function optionsOf(element, { series, write, max, height, onCursor }) {
  const style = getComputedStyle(element);
  const color = (name) => style.getPropertyValue(`--${name}`).trim();
  const axis = { stroke: color("muted"), font: FONT, ticks: { show: false } };
  const lineOf = (line, index) => {
    const stroke = color(`fill-${toneOf(line, index)}`);
    // More areas on top of each other would mix to grey.
    const fill = series.length <= 2 ? `${stroke}14` : undefined;
    return { stroke, fill, width: 1.75, points: { show: false, fill: stroke, filter: lonePoints } };
  };
  return {
    width: element.clientWidth,
    height,
    padding: [8, 4, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: {
      x: { range: timeRange },
      y: { range: (_, _lowest, highest) => [0, max ?? topOf(highest, write === format.bytes)] },
    },
    axes: [
      { ...axis, size: 24, gap: 8, space: 80, incrs: TICKS_S, grid: { show: false }, values: timeLabels },
      {
        ...axis,
        size: AXIS_WIDTH,
        space: 1,
        splits: (_plot, _axis, _bottom, top) => [0, top / 2, top],
        grid: { stroke: color("line"), width: 1 },
        values: (_, ticks) => ticks.map((tick) => write(tick)),
      },
    ],
    series: [{}, ...series.map(lineOf)],
    hooks: { setCursor: [(plot) => onCursor(plot.cursor.idx)] },
  };
}

/**
 * `points` are `{at, FIELD: number, ...}`, oldest first, as useHistory returns them. `series` are
 * `{label, field, tone?}`. `write` formats a value. The legend has the latest values, or those under the pointer.
 */
export function Chart({ label, points, series, write = format.compact, max, height = 180 }) {
  const box = useRef();
  const plot = useRef();
  const [cursor, setCursor] = useState(null);
  const columns = columnsOf(points, series);

  useEffect(() => {
    const element = box.current;
    const options = optionsOf(element, { series, write, max, height, onCursor: setCursor });
    const created = new uPlot(options, columns, element);
    const observer = new ResizeObserver(() => created.setSize({ width: element.clientWidth, height }));
    observer.observe(element);
    plot.current = created;
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [useStore(theme), JSON.stringify(series), max, height]);
  useEffect(() => plot.current.setData(columns), [points]);

  const shown = (column) => column.at(cursor ?? -1) ?? null;
  const entry = (line, index) =>
    html`<li class="tone-${toneOf(line, index)}">
      <span class="swatch" />${line.label} <b>${write(shown(columns[index + 1]))}</b>
    </li>`;
  const isBlank = columns.slice(1).every((values) => values.every((value) => value === null));
  const remark = points.length < 2 ? "Collecting statistics…" : isBlank && "Nothing to measure";
  return html`<div class="chart">
    <div class="chart-plot" ref=${box} role="img" aria-label=${label} style=${{ height: `${height}px` }} />
    ${remark && html`<p class="chart-remark muted">${remark}</p>`}
    <ul class="legend">
      ${series.map(entry)}
      ${Number.isInteger(cursor) && html`<li>at ${format.clock(shown(columns[0]) * 1000)}</li>`}
    </ul>
  </div>`;
}
