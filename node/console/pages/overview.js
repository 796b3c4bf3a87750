// Is all well? If not: the problems that the nodes report.

import * as api from "../api.js";
import { card, icon, meter, named, notice, revisionLink } from "../parts/blocks.js";
import { charts } from "../parts/chart.js";
import { errorShare, figures, nameColumn, NO_REQUESTS, objectsOf, trafficTable } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { count, duration, gwctl, percent, plural, relative } from "../parts/format.js";
import { isOpen, problemList, worstTone } from "../parts/problems.js";
import { canaryBadge } from "../parts/rollouts.js";
import { table } from "../parts/table.js";
import { known, link, nodeName, timeOptions, timeRange } from "../state.js";

/** @import * as Api from "../types.d.ts" */

export const title = () => "Overview";
export const command = () => gwctl(["traffic"], timeOptions());

export async function load() {
  const [routes, consumers, series, report, history, switches] = await Promise.all([
    api.traffic({ since: timeRange(), limit: 10 }),
    api.list("consumers", { traffic: timeRange(), q: "errors>0", sort: "-errors", limit: 5 }),
    api.series({ since: timeRange() }),
    api.problems(),
    api.history({ limit: 100 }),
    api.switches(),
  ]);
  const failing = consumers.items.flatMap((item) => item.traffic ?? []);
  return () => [
    maintenanceNotice(switches.maintenances),
    verdict(report, routes.total, history.items),
    charts(series),
    h(
      "div",
      { class: "columns" },
      card("Busiest routes", busiest(routes.rows)),
      h(
        "div",
        { class: "stack" },
        card(
          "Consumers with errors",
          trafficTable("consumer", failing, ["requests", "errors"], {
            empty: "No consumer has had an error.",
          }),
        ),
        card("Recent changes", changes(history.items.slice(0, 3))),
      ),
    ),
  ];
}

/** @param {Api.ListedMaintenance[]} maintenances */
function maintenanceNotice(maintenances) {
  const [first, ...others] = maintenances;
  return first && notice(
    "warn",
    `In maintenance: ${first.host ?? `route ${first.route}`}`,
    others.length > 0 && ` and ${count(others.length)} more`,
    ". Clients get 503. See the ",
    h("a", { href: link({ page: "switches" }) }, "switches"),
    ".",
  );
}

/**
 * The tone and the text of the page's heading.
 * @param {Api.ProblemReport} report
 * @returns {[import("../parts/blocks.js").Tone, string]}
 */
export function headline({ problems, silent = [] }) {
  const open = problems.filter(isOpen);
  if (open.length > 0) {
    return [worstTone(open), `${plural(open.length, "problem needs", "problems need")} attention`];
  }
  return silent.length > 0
    ? ["warn", `No answer from ${silent.map(nodeName).join(", ")}`]
    : ["good", "All is well"];
}

/** @param {Api.ProblemReport} report @param {Api.TrafficTotal} total @param {Api.Event[]} events */
function verdict(report, total, events) {
  const [tone, text] = known.offlineSince ? ["plain", "The state is unknown"] : headline(report);
  const isWell = tone === "good";
  const numbers = total.ms
    ? `${count(total.requests)} requests in this period, ${
      percent(total.client_errors / total.requests)
    } 4xx, ${percent(errorShare(total))} errors, p99 ${duration(total.ms.p99)}.`
    : NO_REQUESTS;
  return h(
    "section",
    { class: `card verdict ${tone}` },
    h(
      "div",
      { class: "summary" },
      icon(isWell ? "good" : "bad"),
      h(
        "div",
        {},
        h("h1", {}, text),
        h("p", { class: "quiet" }, numbers, isWell && ` All ${report.checks} checks of the cluster pass.`),
      ),
    ),
    !known.offlineSince && problemList(report.problems, events),
  );
}

/** @param {Api.TrafficRow[]} rows */
function busiest(rows) {
  const [requests, ...others] = figures(
    ["requests", "4xx", "errors", "p99"],
    (/** @type {Api.TrafficRow} */ row) => row,
    (row) => ({ route: row.keys[0] }),
  );
  const most = Math.max(1, ...rows.map((row) => row.requests));
  return table({
    label: "Routes",
    rows,
    key: (row) => row.keys[0],
    empty: NO_REQUESTS,
    columns: [
      {
        ...nameColumn("route", (row) => row.keys[0]),
        cell: (row) => [named("route", row.keys[0]), canaryBadge(row.keys[0])],
      },
      {
        ...requests,
        cell: (row) =>
          h("span", { class: "usage" }, meter(row.requests / most), h("span", {}, count(row.requests))),
      },
      ...others,
      {
        name: "Busiest consumer",
        field: "busiest",
        style: "clipped",
        isMinor: true,
        value: (row) => row.busiest?.consumer,
        cell: ({ busiest, requests }) =>
          busiest &&
          h(
            "div",
            { title: busiest.consumer },
            h("span", { class: "quiet" }, `${Math.round(100 * busiest.requests / requests)}\u00a0% `),
            named("consumer", busiest.consumer),
          ),
      },
    ],
  });
}

/** @param {Api.Event[]} events */
function changes(events) {
  if (events.length === 0) return h("p", { class: "empty" }, "The config has not been changed yet.");
  return h(
    "ul",
    { class: "changes" },
    events.map((event) =>
      h(
        "li",
        { "data-key": event.number },
        revisionLink(event.revision ?? 0, `#${event.revision}`),
        h(
          "div",
          {},
          h("p", {}, event.message?.replaceAll(" %", "\u00a0%") ?? objectsOf(event)),
          h(
            "p",
            { class: "quiet" },
            event.author,
            event.team && ` for team ${event.team}`,
            `, ${relative(event.at_ms / 1000)}`,
          ),
        ),
      )
    ),
  );
}
