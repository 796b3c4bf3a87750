// Shows how objects change, as lines of YAML.

import { badge } from "./blocks.js";
import { h } from "./dom.js";
import { count, plural } from "./format.js";
import { yaml } from "./yaml.js";

/** @import * as Api from "../types.d.ts" */

/** The unchanged lines that are shown around a change. */
const CONTEXT = 3;
/** More objects would make the page slow. */
const STEPS_MAX = 30;
/** If the two sides have more pairs of lines, all lines between the first and the last change count as changed. */
const PAIRS_MAX = 1_000_000;

/** @typedef {{sign: " " | "-" | "+" | "~" | "…", text: string}} Line */

/**
 * Compares two lists of lines by their longest common subsequence.
 * @param {string[]} before
 * @param {string[]} after
 */
export function compare(before, after) {
  let [start, end] = [0, 0];
  const shorter = Math.min(before.length, after.length);
  while (start < shorter && before[start] === after[start]) start++;
  while (start + end < shorter && before.at(-1 - end) === after.at(-1 - end)) end++;
  const [old, fresh] = [before.slice(start, before.length - end), after.slice(start, after.length - end)];
  const isSmall = old.length * fresh.length <= PAIRS_MAX;
  // common[i][j] is the number of lines that the two sides share from these lines on.
  const common = Array.from(
    { length: isSmall ? old.length + 1 : 0 },
    () => new Uint16Array(fresh.length + 1),
  );
  for (let i = common.length - 2; i >= 0; i--) {
    for (let j = fresh.length - 1; j >= 0; j--) {
      common[i][j] = old[i] === fresh[j]
        ? common[i + 1][j + 1] + 1
        : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  /** @type {(text: string) => Line} */
  const same = (text) => ({ sign: " ", text });
  const lines = before.slice(0, start).map(same);
  for (let [i, j] = [0, 0]; i < old.length || j < fresh.length;) {
    if (old[i] === fresh[j]) {
      lines.push(same(old[i++]));
      j++;
    } else if (i < old.length && (j === fresh.length || !isSmall || common[i + 1][j] >= common[i][j + 1])) {
      lines.push({ sign: "-", text: old[i++] });
    } else lines.push({ sign: "+", text: fresh[j++] });
  }
  return lines.concat(before.slice(before.length - end).map(same));
}

/**
 * Replaces unchanged lines that are far from a change by one line.
 * @param {Line[]} lines
 * @returns {Line[]}
 */
export function shorten(lines) {
  const isNear = lines.map((_, at) =>
    lines.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).some((line) => line.sign !== " ")
  );
  return lines.flatMap((line, at) =>
    isNear[at] ? [line] : at === 0 || isNear[at - 1] ? [{ sign: "…", text: "" }] : []
  );
}

/** @param {Line[]} lines */
const showLines = (lines) =>
  lines.length > 0 && h(
    "pre",
    {},
    lines.map(({ sign, text }) =>
      h(sign === "+" ? "ins" : sign === "-" ? "del" : "span", {}, `${sign} ${text}\n`)
    ),
  );

/** @param {Api.FileChanges} files */
function showFiles({ added, changed, deleted, examples, kept_assets: kept }) {
  const lines = examples.map((line) => /** @type {Line} */ ({ sign: line[0], text: line.slice(2) }));
  if (added + changed + deleted > lines.length) lines.push({ sign: "…", text: "" });
  return [
    h("p", {}, `Files: ${count(added)} added, ${count(changed)} changed, ${count(deleted)} deleted`),
    showLines(lines),
    kept && h(
      "p",
      {},
      plural(kept.count, "deleted asset is", "deleted assets are"),
      ` still served for ${kept.keep} after this change. `,
      h("code", {}, "keep: 0s"),
      " ends that.",
    ),
  ];
}

/** @param {Api.ObjectChange} step */
function showStep({ verb, kind, name, before, after, files }) {
  const linesOf = (/** @type {unknown} */ spec) => Object.keys(spec ?? {}).length ? yaml(spec) : [];
  const lines = shorten(compare(linesOf(before), linesOf(after)));
  const tone = verb === "create" ? "good" : verb === "delete" ? "bad" : "warn";
  return h(
    "div",
    { class: "diff" },
    h("p", {}, badge(tone, verb), ` ${kind.replace("_", " ")} `, h("strong", {}, name)),
    showLines(lines),
    files && showFiles(files),
  );
}

/** @param {Api.ObjectChange[]} steps @param {Api.Counts} [counts] also those steps that the node has left out */
export function diff(steps, counts) {
  const shown = steps.slice(0, STEPS_MAX);
  const more = (counts ? counts.create + counts.update + counts.delete : steps.length) - shown.length;
  const all = counts &&
    ` Total: ${counts.create} to create, ${counts.update} to update, ${counts.delete} to delete.`;
  return h(
    "div",
    { class: "stack" },
    shown.map(showStep),
    more > 0 && h("p", {}, `${plural(more, "more object is", "more objects are")} not shown.`, all),
  );
}
