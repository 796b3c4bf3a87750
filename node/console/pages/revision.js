// One change of the config: its diff, the traffic before and after it, and how to undo it.

import * as api from "../api.js";
import { badge, card, changeButton, heading, named, notice, revisionLink } from "../parts/blocks.js";
import { nameColumn, objectsOf, REFUSED_BAD, shareCell } from "../parts/columns.js";
import { diff } from "../parts/diff.js";
import { h } from "../parts/dom.js";
import { count, duration, gwctl, plural, time } from "../parts/format.js";
import { isByController, ownerOfChange, withOwner } from "../parts/owners.js";
import { undoOf } from "../parts/problems.js";
import { verdictCard } from "../parts/rollouts.js";
import { known, parameter } from "../state.js";
import { tableCard } from "../parts/table.js";

/** @import * as Api from "../types.d.ts" */

/** @typedef {Api.TrafficComparison["routes"][0]} Compared */

const number = () => Number(parameter("revision"));

export const docs = "docs/recipes/history.md";
export const title = () => `Revision ${number()}`;
export const command = () => gwctl(["history", number()]);

/** The last change that was loaded. It stays the same, and may have 10,000 objects. @type {Api.ChangeReport | undefined} */
let loaded;

export async function load() {
  const revision = number();
  const [change, comparison, history] = await Promise.all([
    loaded?.event.revision === revision ? loaded : api.change(revision),
    // The nodes may have no numbers of that time.
    api.comparison(revision).catch(() => undefined),
    api.history({ limit: 100 }),
  ]);
  loaded = change;
  const { event, steps, counts } = change;
  // Of an older change, not all later changes are known.
  const isRecent = history.items.some((item) => item.revision === revision);
  const undo = isRecent && undoOf(event, history.items)?.revision;
  const routes = comparison?.routes ?? [];
  const worse = routes.filter((route) => route.worse).length;
  function verdict() {
    // A guard may end after its change was loaded.
    const report = change.guard ?? event.guard ?? (known.guard?.revision === revision && known.guard.report);
    return report && verdictCard(report);
  }
  return () => [
    heading(
      withOwner(title(), ownerOfChange(event)),
      [`By ${event.author} at ${time(event.at_ms / 1000)}`, event.message && `: “${event.message}”`],
      changeButton("Roll back to here", (forms) => forms.undo("rollback", revision, event.team)),
      steps.length > 0 && !isByController(event) && !undo &&
        changeButton("Revert", (forms) => forms.undo("revert", revision), "primary"),
    ),
    undo && h("p", { class: "remark" }, "This change was undone by ", revisionLink(undo), "."),
    verdict(),
    worse > 0 &&
    notice("bad", `${plural(worse, "route has", "routes have")} become worse after this change.`),
    routes.some((route) => route.has_lost_requests) &&
    notice(
      "bad",
      "Requests of your routes now get no route, or another owner's. Their responses are missing below.",
    ),
    comparison?.together_with?.map((other) =>
      h("p", { class: "remark" }, "The numbers include the effects of ", revisionLink(other), ".")
    ),
    card(
      "What has changed",
      h(
        "div",
        { class: "inside" },
        steps.length
          ? diff(steps, counts)
          : [objectsOf(event), ". The history has no old versions, so this can't be undone."],
      ),
    ),
    tableCard("Up to 10 minutes before and after", {
      label: "Routes",
      rows: routes,
      key: (row) => row.route,
      empty: "There are no statistics for that period.",
      columns: [
        {
          ...nameColumn("route", (row) => row.route),
          cell: (
            row,
          ) => [named("route", row.route), row.worse?.redirects && [" ", badge("bad", "redirects")]],
        },
        pair("Requests", (side) => side.requests, count),
        pair(
          "4xx",
          (side) => side.requests ? side.client_errors / side.requests : undefined,
          (share, row) =>
            shareCell(
              share,
              Boolean(
                row && (row.worse?.client_errors || (share >= REFUSED_BAD && row.route !== "(none)")),
              ),
            ),
        ),
        pair(
          "Errors",
          (side) => side.requests ? side.errors / side.requests : undefined,
          (share, row) => shareCell(share, Boolean(row && (row.worse?.errors || share >= REFUSED_BAD))),
        ),
        pair(
          "p99",
          (side) => side.p99_ms,
          (ms, row) => h("span", { class: row?.worse?.slower && "alarm" }, duration(ms)),
        ),
      ],
    }),
  ];
}

/**
 * The column of a number before and after the change.
 * @param {string} name
 * @param {(side: Api.ComparedSide) => number | undefined} read
 * @param {(value: number, row?: Compared) => import("../parts/dom.js").Child} format only the value after the change has a `row`
 * @returns {import("../parts/table.js").Column<Compared>}
 */
function pair(name, read, format) {
  /** @param {Api.ComparedSide} side @param {Compared} [row] */
  function show(side, row) {
    const value = read(side);
    return value === undefined ? "–" : format(value, row);
  }
  return {
    name,
    field: name.toLowerCase(),
    style: "number",
    value: (row) => read(row.after),
    cell: (row) => [h("span", { class: "quiet" }, show(row.before), "\u00a0→ "), show(row.after, row)],
  };
}
