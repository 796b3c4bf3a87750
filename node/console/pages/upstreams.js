// All targets: which are unavailable, and why.

import * as api from "../api.js";
import { badge, card, changeButton, heading, named } from "../parts/blocks.js";
import { figures } from "../parts/columns.js";
import { count, plural, span } from "../parts/format.js";
import { table } from "../parts/table.js";
import { timeRange } from "../state.js";

/** @import * as Api from "../types.d.ts" */

/** @typedef {Api.TargetHealth & {traffic?: Api.TrafficRow}} Target */

export const title = () => "Upstreams";
export const command = () => "gwctl targets";

/** @param {Api.TargetHealth[]} targets @param {Api.TrafficReport} traffic @returns {Target[]} */
function withTraffic(targets, { rows }) {
  const byKeys = new Map(rows.map((row) => [row.keys.join(" "), row]));
  return targets.map((target) => ({ ...target, traffic: byKeys.get(`${target.target} ${target.upstream}`) }));
}

const loadTraffic = () => api.traffic({ by: "target", since: timeRange(), limit: 1000 });

/** The targets of some upstreams. @param {string[]} upstreams */
export async function loadTargets(upstreams) {
  if (upstreams.length === 0) return [];
  const [traffic, ...reports] = await Promise.all([
    loadTraffic(),
    ...upstreams.map((name) => api.targets(name)),
  ]);
  return withTraffic(reports.flatMap((report) => report.items), traffic);
}

export async function load() {
  const [{ items, targets, out }, traffic] = await Promise.all([api.targets(), loadTraffic()]);
  const rows = withTraffic(items, traffic);
  const state = out === 0
    ? "The servers behind the routes. All of them are healthy."
    : `Unavailable on this node: ${count(out)} of ${plural(targets, "target")}.`;
  return () => [
    heading("Upstreams", [
      state,
      targets > items.length &&
      ` Only ${count(items.length)} are listed here; the search finds all upstreams.`,
    ], changeButton("Add an upstream", (forms) => forms.editYaml(undefined, "upstream"), "primary")),
    card("", targetTable(rows, "orders, state:ejected or p99>100")),
  ];
}

/** @param {Target} target */
function why({ why, back_in_ms }) {
  return [why, back_in_ms && `next attempt in ${span(back_in_ms / 1000)}`].filter((part) => part).join(
    "; ",
  ) || undefined;
}

/** @param {Target[]} rows @param {string} [filter] */
export function targetTable(rows, filter) {
  return table({
    label: "Targets",
    rows,
    filter,
    key: (row) => `${row.upstream} ${row.target}`,
    empty: "There are no targets.",
    columns: [
      {
        name: "Upstream",
        field: "upstream",
        style: "short",
        value: (row) => row.upstream,
        cell: (row) => named("upstream", row.upstream),
      },
      { name: "Target", field: "target", style: "code", value: (row) => row.target },
      {
        name: "State",
        field: "state",
        value: (row) => row.state,
        cell: ({ state }) => badge(state === "in_use" ? "good" : "bad", state.replace("_", " ")),
      },
      { name: "Why", field: "why", value: why },
      ...figures(["requests", "errors", "p50", "p99"], (/** @type {Target} */ row) => row.traffic),
    ],
  });
}
