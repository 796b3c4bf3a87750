// Charts of the traffic over time, with a mark for each revision of the config.

import { link } from "../state.js";
import { ERRORS_BAD, errorShare } from "./columns.js";
import { h, svg, update } from "./dom.js";
import { duration, percent, rate, time } from "./format.js";

/** @import * as Api from "../types.d.ts" */

/** The distance from which two marks have their own labels, in percent of the width. */
const LABEL_DISTANCE = 14;
const MARKS_MAX = 40;

/**
 * `least` is the smallest value at the top, so that tiny values look tiny. `idle` is the value of a step
 * without requests; without it, the line has a gap there.
 * @typedef {{
 *   title: string,
 *   value: (point: Api.TrafficPoint) => number | undefined,
 *   format: (value: number) => string,
 *   least: number,
 *   idle?: number,
 *   isBad?: (value: number) => boolean,
 * }} Measure
 */

/** The time under the pointer, in all charts. @type {number | undefined} */
let pointedAt;

/** The next round number from a value on, whose half is round too. @param {number} value */
export function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10);
}

/**
 * The value of each step, from the first step with requests on. `x` is in percent of the width.
 * @param {Api.TrafficSeries} series
 * @param {Pick<Measure, "value" | "idle">} measure
 */
export function steps(series, { value, idle }) {
  const { points, step_s, to_s } = series;
  const byTime = new Map(points.map((point) => [point.from_s, point]));
  const all = [];
  for (let at = points[0]?.from_s ?? to_s; at < to_s || byTime.has(at); at += step_s) {
    const point = byTime.get(at);
    // The nodes report requests a moment late, so the first seconds of a step would look like a slump.
    if (to_s - at < 10 && all.length > 0) break;
    all.push({
      at,
      x: position(series, Math.min(at + step_s / 2, to_s)),
      value: point ? value(point) : idle,
    });
  }
  return all;
}

/** @param {Api.TrafficSeries} series @param {number} at */
const position = ({ from_s, to_s }, at) => Math.max(0, 100 * (at - from_s) / Math.max(to_s - from_s, 1));

/**
 * The revisions in the time of a chart. Of marks that are close together, the last one has a label.
 * @param {Api.TrafficSeries} series
 */
export function marks(series) {
  const inside = series.installs.filter(([revision, at]) => revision > 0 && at > series.from_s);
  let labelled = Infinity;
  return inside.slice(-MARKS_MAX).reverse().map(([revision, at]) => {
    const x = Math.min(100, position(series, at));
    const hasLabel = labelled - x >= LABEL_DISTANCE;
    if (hasLabel) labelled = x;
    return { revision, at, x, hasLabel };
  }).reverse();
}

/**
 * The line and the area below it, in a box of 100 × 100.
 * @param {{x: number, value: number | undefined}[]} steps
 * @param {number} top
 */
export function paths(steps, top) {
  /** @type {{x: string, y: string}[][]} */
  const runs = [[]];
  for (const { x, value } of steps) {
    if (value === undefined) runs.push([]);
    else runs.at(-1)?.push({ x: x.toFixed(2), y: (100 - 100 * value / top).toFixed(1) });
  }
  const drawn = runs.filter((run) => run.length > 0);
  const line = (/** @type {typeof drawn[0]} */ run) => `M${run.map(({ x, y }) => `${x} ${y}`).join("L")}`;
  return {
    // With a length of zero, a single step becomes a dot.
    line: drawn.map((run) => `${line(run)}h0`).join(""),
    area: drawn.map((run) => `${line(run)}V100H${run[0].x}z`).join(""),
  };
}

/** @param {Api.TrafficSeries} series @param {Measure} measure */
function chart(series, measure) {
  const { title, format, least, isBad } = measure;
  const all = steps(series, measure);
  const highest = Math.max(0, ...all.map((step) => step.value ?? 0));
  const top = ceiling(Math.max(least, highest));
  const pointed = all.find(({ at }) =>
    pointedAt !== undefined && at <= pointedAt && pointedAt < at + series.step_s
  );
  const { value, x = 0 } = pointed ?? all.at(-1) ?? {};
  const { line, area } = paths(all, top);
  const label = (/** @type {number} */ part) => format(top * part).replace(/\.0(?!\d)/, "");
  return h(
    "figure",
    { class: `card chart${isBad?.(highest) ? " bad" : ""}` },
    h(
      "figcaption",
      {},
      h("span", {}, title),
      h("strong", { class: isBad?.(value ?? 0) && "alarm" }, value === undefined ? "–" : format(value)),
      h("span", { class: "quiet" }, pointed ? `at ${time(pointed.at)}` : `highest ${format(highest)}`),
    ),
    h(
      "div",
      { class: "scale", "aria-hidden": "true" },
      [label(1), label(0.5), "0"].map((text) => h("span", {}, text)),
    ),
    svg(
      "svg",
      { class: "plot", role: "group", "aria-label": `${title} over time` },
      ["0%", "50%", "100%"].map((y) => svg("line", { class: "grid", x2: "100%", y1: y, y2: y })),
      svg(
        "svg",
        { viewBox: "0 0 100 100", preserveAspectRatio: "none", overflow: "visible" },
        svg("path", { class: "area", d: area }),
        svg("path", { class: "line", d: line }),
      ),
      value !== undefined &&
        svg("circle", { class: "dot", cx: `${x}%`, cy: `${100 - 100 * value / top}%`, r: 3.5 }),
      marks(series).map(mark),
    ),
    h("div", { class: "times" }, h("span", {}, time(series.from_s)), h("span", {}, time(series.to_s))),
  );
}

/** @param {ReturnType<typeof marks>[0]} mark */
function mark({ revision, at, x, hasLabel }) {
  const width = 18 + 7 * String(revision).length;
  return svg(
    "svg",
    { x: `${x.toFixed(2)}%`, overflow: "visible", "data-key": revision },
    svg("line", { class: "mark", y1: hasLabel ? -6 : 0, y2: "100%" }),
    hasLabel &&
      svg(
        "a",
        { href: link({ page: "revision", revision }) },
        svg("title", {}, `#${revision}: a change of the config at ${time(at)}`),
        svg("rect", { x: -width / 2, y: -24, width, height: 18, rx: 9 }),
        svg("text", { y: -11 }, `#${revision}`),
      ),
  );
}

/**
 * Requests, errors and durations side by side.
 * @param {Api.TrafficSeries} series
 * @returns {HTMLElement}
 */
export function charts(series) {
  /** @param {PointerEvent} event */
  function point(event) {
    const box = /** @type {Element} */ (event.target).closest("figure")?.querySelector(".plot")
      ?.getBoundingClientRect();
    const isInside = box && event.type === "pointermove" && event.clientY >= box.top;
    pointedAt = isInside
      ? series.from_s + (series.to_s - series.from_s) * (event.clientX - box.left) / box.width
      : undefined;
    update(/** @type {Element} */ (event.currentTarget), charts(series));
  }
  const seconds = (/** @type {Api.TrafficPoint} */ point) =>
    Math.max(1, Math.min(series.step_s, series.to_s - point.from_s));
  return h(
    "div",
    { class: "charts", onpointermove: point, onpointerleave: point },
    chart(series, {
      title: "Requests a second",
      value: (point) => point.requests / seconds(point),
      format: rate,
      least: 1,
      idle: 0,
    }),
    chart(series, {
      title: "Errors",
      value: errorShare,
      format: percent,
      least: ERRORS_BAD,
      isBad: (share) => share >= ERRORS_BAD,
    }),
    chart(series, {
      title: "Response time (p99)",
      value: (point) => point.ms?.p99,
      format: duration,
      least: 10,
    }),
  );
}
