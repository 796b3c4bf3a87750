// All targets: their state in the cluster, and their drains.

import * as api from "../api.js";
import { badge, card, changeButton, copyable, heading, notice } from "../parts/blocks.js";
import { figures, nameColumn } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { count, gwctl, plural, span } from "../parts/format.js";
import { ownerColumn, ownerOf, teamFilter } from "../parts/owners.js";
import { table } from "../parts/table.js";
import { chosenTeam, mayCall, timeRange } from "../state.js";

/** @import * as Api from "../types.d.ts" */

/** @typedef {Api.TargetHealth & {traffic?: Api.TrafficRow}} Target */

export const docs = "docs/reference/upstreams.md";
export const title = () => "Upstreams";
export const command = () => gwctl(["targets"], { team: chosenTeam() });

/** @param {Api.TargetHealth[]} targets @param {Api.TrafficReport} traffic @returns {Target[]} */
function withTraffic(targets, { rows }) {
  const byKeys = new Map(rows.map((row) => [row.keys.join(" "), row]));
  return targets.map((target) => ({ ...target, traffic: byKeys.get(`${target.target} ${target.upstream}`) }));
}

const loadTraffic = () => api.traffic({ by: "target", since: timeRange(), limit: 1000 });

/** The targets of some upstreams. @param {string[]} upstreams */
export async function loadTargets(upstreams) {
  if (upstreams.length === 0) return { rows: [], empty: [] };
  const [traffic, ...reports] = await Promise.all([
    loadTraffic(),
    ...upstreams.map((name) => api.targets(name)),
  ]);
  const rows = withTraffic(reports.flatMap((report) => report.items), traffic);
  return { rows, empty: reports.flatMap((report) => report.empty ?? []) };
}

export async function load() {
  const [{ items, targets, out, empty = [] }, traffic] = await Promise.all([
    api.targets(undefined, chosenTeam()),
    loadTraffic(),
  ]);
  const rows = withTraffic(items, traffic);
  const drained = items.filter((item) => item.state === "drained").length;
  const state = out === 0 ? "The servers behind the routes. All targets are available." : [
    out > drained &&
    `Unavailable on at least one node: ${count(out - drained)} of ${plural(targets, "target")}. `,
    drained > 0 && `Drained: ${plural(drained, "target")}.`,
  ];
  return () => [
    heading(
      "Upstreams",
      [
        state,
        targets > items.length &&
        ` Only ${count(items.length)} are listed here; the search finds all upstreams.`,
      ],
      teamFilter(),
      changeButton("Add an upstream", (forms) => forms.editYaml(undefined, "upstream"), "primary"),
    ),
    card("", targetTable({ rows, empty }, "orders, state:ejected or p99>100")),
  ];
}

/** @param {Target} target */
function why({ why, back_in_ms }) {
  return [why, back_in_ms && `next attempt in ${span(back_in_ms / 1000)}`].filter((part) => part).join(
    "; ",
  );
}

/** @param {Target} target */
function stateBadge({ state, summary, why }) {
  if (state === "in_use") return badge(why ? "warn" : "good", summary);
  return badge(state === "drained" || state === "terminating" ? "plain" : "bad", summary);
}

/** Drains a target, or ends its drain, after a confirmation. @param {Target} target */
async function toggleDrain({ upstream, target, address, drain }) {
  const { perform } = await import("../parts/change.js");
  const [verb, label] = drain
    ? /** @type {const} */ (["undrain", "Undrain"])
    : /** @type {const} */ (["drain", "Drain"]);
  const which = drain ?? address ?? target;
  const effect = drain
    ? "The target gets new requests again."
    : "The target gets no new requests. Without another target, clients get 503.";
  const content = [h("p", {}, effect), copyable(gwctl(["upstream", verb, upstream, which]))];
  perform(`${label} ${which} of ${upstream}`, content, label, async (_, message) => {
    await api.drain(verb, upstream, which, message);
    return notice(
      "good",
      drain ? "The drain has ended." : "The target is drained. It is idle when the column Open shows 0.",
    );
  });
}

/** A drain is no change of the config, so it also works during a freeze. @param {Target} target */
function drainButton(target) {
  return changeButton(target.drain ? "Undrain" : "Drain", () => toggleDrain(target), "small", true);
}

/** @type {import("../parts/table.js").Column<Target>} */
const ACTION = { name: "Action", style: "number", cell: drainButton };

/**
 * The targets, and why sources provide none.
 * @param {{rows: Target[], empty: Api.EmptySource[]}} targets @param {string} [filter]
 */
export function targetTable({ rows, empty }, filter) {
  const notes = empty.map(({ upstream, target, why }) =>
    h("p", { class: "quiet inside" }, `Upstream ${upstream} has no target from ${target}: ${why}`)
  );
  return [rowTable(rows, filter), notes];
}

/** @param {Target[]} rows @param {string} [filter] */
function rowTable(rows, filter) {
  const upstream = nameColumn("upstream", (/** @type {typeof rows[number]} */ row) => row.upstream);
  const source = { name: "Source", field: "source", value: (/** @type {Target} */ row) => row.source };
  const owner = ownerColumn((/** @type {Target} */ row) => ownerOf({ name: row.upstream }), "owner");
  const hasUpstream = filter || rows.some((row) => row.upstream !== rows[0].upstream);
  return table({
    label: "Targets",
    rows,
    filter,
    key: (row) => `${row.upstream} ${row.target}`,
    empty: "There are no targets.",
    columns: [
      ...(hasUpstream ? [upstream] : []),
      ...(filter ? owner : []),
      { name: "Target", field: "target", style: "code", value: (row) => row.target },
      ...(rows.some((row) => !["config", "dns"].includes(row.source ?? "config")) ? [source] : []),
      {
        name: "State",
        field: "state",
        value: (row) => row.state,
        cell: (row) => [stateBadge(row), why(row) && h("p", { class: "quiet" }, why(row))],
      },
      { name: "Weight", field: "weight", style: "number", value: (row) => row.weight },
      { name: "Open", field: "open", style: "number", value: (row) => row.open_requests },
      ...figures(["requests", "errors", "p99"], (/** @type {Target} */ row) => row.traffic),
      ...(mayCall("POST /v1/upstreams/{name}/drain") ? [ACTION] : []),
    ],
  });
}
