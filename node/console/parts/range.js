// Chooses the time that pages show: a span that ends now, or a fixed range.

import { fixedRange, go, link, timeRange } from "../state.js";
import { h } from "./dom.js";

const SPANS = {
  "15m": "15 minutes",
  "1h": "hour",
  "6h": "6 hours",
  "1d": "day",
  "7d": "7 days",
  "30d": "30 days",
  "90d": "90 days",
};
/** @type {Record<string, number | undefined>} */
const UNITS_S = { s: 1, m: 60, h: 3600, d: 86400 };
/** The value of the option for a fixed range. */
const FIXED = "fixed";

/** Widens a range to whole minutes, and moves it out of the future. @param {number} from_s @param {number} to_s @param {number} now_s */
export function wholeMinutes(from_s, to_s, now_s) {
  const from = Math.floor(from_s / 60);
  const to = Math.max(Math.ceil(to_s / 60), from + 1);
  const ahead = Math.max(0, to - Math.ceil(now_s / 60));
  return [from, to].map((minute) => Math.max(0, minute - ahead) * 60);
}

/** Shows a fixed range. The URL has it in UTC, so that a link works in every time zone. @param {number} from_s @param {number} to_s */
export function showRange(from_s, to_s) {
  const [from, to] = wholeMinutes(from_s, to_s, Date.now() / 1000).map((at) =>
    `${new Date(at * 1000).toISOString().slice(0, 16)}Z`
  );
  go(link({ from, to }));
}

/** Turns the span that ends now into a fixed range. */
export function fixRange() {
  const parts = [...timeRange().matchAll(/(\d+)([smhd])/g)];
  const length = parts.reduce((sum, [, number, unit]) => sum + Number(number) * (UNITS_S[unit] ?? 0), 0);
  const to_s = Math.ceil(Date.now() / 60_000) * 60;
  showRange(to_s - length, to_s);
}

export function rangeSelect() {
  const chosen = fixedRange() ? FIXED : timeRange();
  const options = Object.entries(SPANS).map(([value, name]) => [value, `Last ${name}`]);
  options.push([FIXED, "Custom range"]);
  if (!options.some(([value]) => value === chosen)) options.unshift([chosen, `Last ${chosen}`]);
  /** @param {Event} event */
  function choose(event) {
    const since = /** @type {HTMLSelectElement} */ (event.target).value;
    if (since === FIXED) fixRange();
    else go(link({ since }));
  }
  return h(
    "select",
    { "aria-label": "Time", "data-value": chosen, oninput: choose },
    options.map(([value, text]) => h("option", { value, selected: value === chosen }, text)),
  );
}

/** An input for a time in the user's time zone. @param {string} label @param {number} at */
function timeInput(label, at) {
  const offset = new Date(at * 1000).getTimezoneOffset() * 60;
  const value = new Date((at - offset) * 1000).toISOString().slice(0, 16);
  return h("label", {}, label, h("input", { type: "datetime-local", name: label, value, required: true }));
}

/** The inputs of a fixed range, and the buttons that zoom and move it. */
export function rangeForm() {
  const range = fixedRange();
  if (!range) return undefined;
  const { from_s, to_s } = range;
  const half = (to_s - from_s) / 2;
  /** @param {SubmitEvent} event */
  function submit(event) {
    event.preventDefault();
    const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
    const times = ["From", "To"].map((name) => Date.parse(`${data.get(name)}`) / 1000);
    showRange(Math.min(...times), Math.min(Math.max(...times), Date.now() / 1000));
  }
  /** @param {string} text @param {number} start @param {number} end how far each end moves */
  const move = (text, start, end) =>
    h("button", { type: "button", onclick: () => showRange(from_s + start, to_s + end) }, text);
  return h(
    "form",
    { class: "range", "aria-label": "Time range", onsubmit: submit },
    timeInput("From", from_s),
    timeInput("To", to_s),
    h("button", {}, "Show"),
    h(
      "div",
      { class: "actions" },
      move("Earlier", -2 * half, -2 * half),
      move("Zoom in", Math.max(half / 2, 60), -half / 2),
      move("Zoom out", -half, half),
      move("Later", 2 * half, 2 * half),
    ),
  );
}
