// One route: its problems, canary, traffic, consumers, targets, config and history.

import * as api from "../api.js";
import { card, changeButton, examplesLink, heading, joined, legend, named } from "../parts/blocks.js";
import { charts } from "../parts/chart.js";
import { figures, NO_REQUESTS, trafficTable } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { count, gwctl, percent } from "../parts/format.js";
import {
  actions,
  configAndHistory,
  destination,
  hosts,
  origin,
  paths,
  policiesOf,
} from "../parts/objects.js";
import { withOwner } from "../parts/owners.js";
import { problemList } from "../parts/problems.js";
import { canaryCard } from "../parts/rollouts.js";
import { table } from "../parts/table.js";
import { mayRead, nodeName, parameter, timeOptions, timeRange } from "../state.js";
import { loadTargets, targetTable } from "./upstreams.js";

/** @import * as Api from "../types.d.ts" */

export const docs = "docs/recipes/traffic.md";
export const title = () => parameter("name");
export const command = () => gwctl(["traffic"], { route: title(), by: "consumer", ...timeOptions() });

/** @param {Api.TrafficRow} row */
const itself = (row) => row;

export async function load() {
  const query = { route: title(), since: timeRange() };
  const [route, { items }, series, consumers, statuses, reasons, nodes, report, history] = await Promise.all([
    api.object("routes", query.route),
    // Only a list has the required policies.
    api.list("routes", { q: `name=${query.route}` }),
    api.series(query),
    api.traffic({ ...query, by: "consumer", limit: 300 }),
    api.traffic({ ...query, by: "status" }),
    api.traffic({ ...query, by: "reason,policy" }),
    api.traffic({ ...query, by: "node", limit: 300 }),
    api.problems(),
    api.history({ route: query.route, limit: 10 }),
  ]);
  const { spec } = route;
  const splits = spec.upstreams?.flatMap((split) => split.upstream ?? []);
  const upstreams = spec.upstream ? [spec.upstream] : [...new Set(splits)];
  if (spec.canary) upstreams.push(spec.canary.upstream);
  const readable = upstreams.filter(mayRead);
  const calls = upstreams.length > 0 || spec.compose !== undefined;
  const [targets, byUpstream, byTarget] = await Promise.all([
    loadTargets(readable),
    calls ? api.traffic({ ...query, by: "upstream" }) : undefined,
    calls ? api.traffic({ ...query, by: "target", limit: 300 }) : undefined,
  ]);
  const problems = report.problems.filter((problem) => problem.routes?.includes(route.name));
  const policies = policiesOf(items[0] ?? route).map(({ name, note }) => [named("policy", name), note]);
  return () => [
    heading(
      withOwner(route.name),
      [
        h("code", {}, `${hosts(spec).join(", ")} ${paths(spec).join(", ")}`),
        " → ",
        destination(route),
        policies.length > 0 && [", with ", joined(policies)],
        origin(spec).map((text) => `, ${text}`),
      ],
      !spec.kubernetes && changeButton("Edit", (forms) => forms.editRoute(route)),
      actions(route),
    ),
    problems.length > 0 && card("Problems", problemList(problems, history.items, route.name)),
    canaryCard(route),
    charts(series),
    h(
      "div",
      { class: "halves" },
      card(
        "Failures by reason",
        counts(
          "Reason",
          reasons,
          "No request has failed.",
          (code) => ({ reason: code === "(respond)" ? "(target)" : code }),
        ),
        legend(reasons.rows.map((row) => row.keys[0])),
      ),
      card(
        "Responses by status",
        counts("Status", statuses, NO_REQUESTS, (status) => Number(status) >= 400 && { status }),
      ),
      card("By node", parts("Node", nodes.rows, nodeName)),
      byUpstream && byUpstream.rows.length > 1 &&
        card("By upstream", parts("Upstream", byUpstream.rows, (name) => named("upstream", name))),
      byTarget && card("By target", parts("Target", byTarget.rows, (address) => h("code", {}, address))),
    ),
    card(
      "Consumers",
      trafficTable("consumer", consumers.rows, ["requests", "4xx", "errors", "average", "last_use", "cost"], {
        filter: { route: route.name },
      }),
    ),
    readable.length > 0 && card("Targets", targetTable(targets)),
    configAndHistory(route, history),
  ];
}

/** The reason why requests have failed, in words. @param {string} code */
export const reason = (code) =>
  ({ "(target)": "error of the target", "(respond)": "fixed response of the route" })[code] ??
    code.replaceAll("_", " ");

/**
 * The requests of the route by reason or status.
 * @param {string} name
 * @param {Api.TrafficReport} report
 * @param {string} empty
 * @param {(key: string) => import("../state.js").Changes | false} examples the filter for a row of failures
 */
function counts(name, { rows, total }, empty, examples) {
  /** @param {Api.TrafficRow} row */
  function cell({ keys: [key], requests }) {
    const filter = examples(key);
    return filter ? examplesLink({ route: title(), ...filter }, count(requests)) : count(requests);
  }
  return table({
    label: name,
    rows,
    key: (row) => row.keys.join(" "),
    empty,
    columns: [
      {
        name,
        field: "name",
        value: (row) => reason(row.keys[0]),
        cell: (
          { keys: [key, policy] },
        ) => [reason(key), policy && policy !== "(none)" && [", by ", named("policy", policy)]],
      },
      { ...figures(["requests"], itself)[0], cell },
      { name: "Share", style: "number", cell: (row) => percent(row.requests / Math.max(total.requests, 1)) },
    ],
  });
}

/**
 * The requests of the route by node, upstream or target.
 * @param {string} name
 * @param {Api.TrafficRow[]} rows
 * @param {(key: string) => import("../parts/dom.js").Child} show
 */
function parts(name, rows, show) {
  return table({
    label: `By ${name.toLowerCase()}`,
    rows,
    key: (row) => row.keys.join(" "),
    empty: NO_REQUESTS,
    order: "-errors",
    columns: [
      { name, field: "name", value: (row) => row.keys[0], cell: (row) => show(row.keys[0]) },
      ...figures(["requests", "4xx", "errors", "p99"], itself, () => ({ route: title() })),
    ],
  });
}
