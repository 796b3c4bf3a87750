// One route: its traffic, consumers, targets, config and history.

import * as api from "../api.js";
import { card, changeButton, heading, joined, named } from "../parts/blocks.js";
import { charts } from "../parts/chart.js";
import { figures, subject } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { gwctl } from "../parts/format.js";
import { actions, configAndHistory, destination, hosts, paths } from "../parts/objects.js";
import { table } from "../parts/table.js";
import { parameter, timeRange } from "../state.js";
import { loadTargets, targetTable } from "./upstreams.js";

/** @import * as Api from "../types.d.ts" */

export const title = () => parameter("name");
export const command = () => gwctl(["traffic"], { route: title(), by: "consumer", since: timeRange() });

/** @param {Api.TrafficRow} row */
const itself = (row) => row;

export async function load() {
  const query = { route: title(), since: timeRange() };
  const [route, series, consumers, statuses, reasons, history] = await Promise.all([
    api.object("routes", query.route),
    api.series(query),
    api.traffic({ ...query, by: "consumer", limit: 300 }),
    api.traffic({ ...query, by: "status" }),
    api.traffic({ ...query, by: "code" }),
    api.history({ route: query.route, limit: 10 }),
  ]);
  const { spec } = route;
  const upstreams = spec.upstream ? [spec.upstream] : spec.upstreams?.map((split) => split.upstream) ?? [];
  const targets = await loadTargets(upstreams);
  return () => [
    heading(
      route.name,
      [
        h("code", {}, `${hosts(spec).join(", ")} ${paths(spec).join(", ")}`),
        " → ",
        destination(spec),
        spec.policies && [", with ", joined(spec.policies.map((name) => named("policy", name)))],
      ],
      changeButton("Edit", (forms) => forms.editRoute(route)),
      actions(route),
    ),
    charts(series),
    h(
      "div",
      { class: "columns" },
      card(
        "Consumers",
        table({
          label: "Consumers",
          rows: consumers.rows,
          key: (row) => row.keys[0],
          empty: "There were no requests in this time.",
          columns: [
            subject("consumer"),
            ...figures(["requests", "4xx", "errors", "average", "last_use"], itself),
          ],
        }),
      ),
      h(
        "div",
        { class: "stack" },
        card("Why requests fail", counts("Reason", reasons.rows, "No request has failed.")),
        card("Responses", counts("Status", statuses.rows, "There were no requests in this time.")),
      ),
    ),
    upstreams.length > 0 && card("Targets", targetTable(targets)),
    configAndHistory(route, history),
  ];
}

/** The reason why requests have failed, in words. @param {string} code */
export const reason = (code) => code === "(target)" ? "error of the target" : code.replaceAll("_", " ");

/** @param {string} name @param {Api.TrafficRow[]} rows @param {string} empty */
function counts(name, rows, empty) {
  return table({
    label: name,
    rows,
    key: (row) => row.keys[0],
    empty,
    columns: [{ name, field: "name", value: (row) => reason(row.keys[0]) }, ...figures(["requests"], itself)],
  });
}
