// One consumer: its traffic, why it gets errors, whether a limit is near, and its keys.

import * as api from "../api.js";
import {
  badge,
  card,
  changeButton,
  examplesLink,
  heading,
  joined,
  legend,
  named,
  notice,
  withoutConsumerRemark,
} from "../parts/blocks.js";
import { charts } from "../parts/chart.js";
import { h } from "../parts/dom.js";
import { count, gwctl, percent, relative } from "../parts/format.js";
import { loadLimits, usage } from "../parts/limits.js";
import { actions, configAndHistory } from "../parts/objects.js";
import { table, tableCard } from "../parts/table.js";
import { parameter, timeOptions, timeRange } from "../state.js";
import { ending } from "./consumers.js";
import { reason } from "./route.js";
import { trafficTable } from "../parts/columns.js";
import { withOwner } from "../parts/owners.js";

/** @import * as Api from "../types.d.ts" */

/** From this share of the requests on, the page begins with the refusals of a policy. */
const NOTICEABLE = 0.01;

export const title = () => parameter("name");
export const command = () => gwctl(["traffic"], { consumer: title(), by: "reason,policy", ...timeOptions() });

export async function load() {
  const name = title();
  const query = { consumer: name, since: timeRange() };
  const [consumer, series, routes, reasons, keys, limitsOf, history] = await Promise.all([
    api.object("consumers", name),
    api.series(query),
    api.traffic({ ...query, limit: 300 }),
    api.traffic({ ...query, by: "reason,policy", limit: 50 }),
    api.list("keys", { q: `consumer=${name}`, last_use: true }),
    loadLimits({ consumer: name }),
    api.history({ consumer: name, limit: 10 }),
  ]);
  const { groups, disabled, labels } = consumer.spec;
  return () => [
    heading(
      [withOwner(name), " ", disabled && badge("warn", "disabled")],
      [
        groups
          ? ["Consumer in ", joined(groups.map((name) => named("group", name)))]
          : "Consumer without a group",
        Object.entries(labels ?? {}).map(([label, value]) => `, ${label}: ${value}`),
      ],
      changeButton("Edit", (forms) => forms.editConsumer(consumer), "", true),
      actions(consumer),
      changeButton("Issue a key", (forms) => forms.issueKey(name), "primary"),
    ),
    refusals(reasons, limitsOf(name)),
    charts(series, false),
    card(
      "Why requests fail",
      reasonTable(reasons),
      legend(reasons.rows.map((row) => row.keys[0])),
      withoutConsumerRemark(),
    ),
    tableCard("Limits and quotas", {
      label: "Limits",
      rows: limitsOf(name),
      key: (limit) => `${limit.policy} ${limit.period}`,
      empty: "No limit counts this consumer at present.",
      columns: [
        {
          name: "Policy",
          field: "policy",
          value: (limit) => limit.policy,
          cell: (limit) => named("policy", limit.policy),
        },
        {
          name: "Usage",
          cell: ({ used, allowed, period }) => `${count(used)} of ${count(allowed)} ${period}`,
        },
        { name: "Used", field: "used", style: "number", value: (limit) => limit.share, cell: usage },
      ],
    }),
    card("Keys", keyTable(keys.items)),
    card(
      "Routes",
      trafficTable("route", routes.rows, ["requests", "4xx", "errors", "average", "last_use", "cost"], {
        filter: { consumer: name },
      }),
    ),
    configAndHistory(consumer, history),
  ];
}

/** False for placeholders such as "(none)". @param {string} key */
const isName = (key) => !key.startsWith("(");

/** A link to the recent requests of a row of reasons. @param {Api.TrafficRow} row @param {string} text */
const examples = ({ keys: [code] }, text) =>
  examplesLink({ consumer: title(), reason: code === "(respond)" ? "(target)" : code }, text);

/**
 * A notice for each policy that refuses many requests, as "81 % refused by per-client (30 a minute)".
 * @param {Api.TrafficReport} report by reason and policy
 * @param {import("../parts/limits.js").Limit[]} limits
 */
function refusals({ rows, total }, limits) {
  return rows.filter((row) => isName(row.keys[1]) && row.requests >= NOTICEABLE * total.requests).map(
    (row) => {
      const [code, policy] = row.keys;
      const limit = limits.find((limit) => limit.policy === policy);
      return notice(
        "warn",
        examples(row, `${percent(row.requests / total.requests)} refused`),
        " by ",
        named("policy", policy),
        ` (${limit ? `${count(limit.allowed)} ${limit.period}` : reason(code)})`,
      );
    },
  );
}

/** @param {Api.TrafficReport} report by reason and policy */
function reasonTable({ rows, total }) {
  return table({
    label: "Reasons",
    rows,
    key: (row) => row.keys.join(" "),
    empty: "No request with this consumer has failed.",
    columns: [
      { name: "Reason", field: "reason", value: (row) => reason(row.keys[0]) },
      {
        name: "Policy",
        cell: ({ keys: [, policy] }) => isName(policy) ? named("policy", policy) : undefined,
      },
      { name: "Requests", style: "number", cell: (row) => examples(row, count(row.requests)) },
      { name: "Share", style: "number", cell: (row) => percent(row.requests / total.requests) },
    ],
  });
}

/** Where a key came from, as "self-service from k1". @param {Api.ShownKey} key */
function describeOrigin({ origin, replaces }) {
  const how = origin?.replace("_", "-");
  return replaces ? `${how} from ${replaces}` : how;
}

/** @param {Api.Item<Api.ShownKey>[]} rows */
function keyTable(rows) {
  return table({
    label: "Keys",
    rows,
    key: (key) => key.name,
    empty: "This consumer has no key.",
    columns: [
      {
        name: "Key",
        field: "id",
        style: "code",
        value: (key) => key.name,
        cell: ({ name, spec }) => [name, spec.hint && h("span", { class: "quiet" }, `\u00a0…${spec.hint}`)],
      },
      { name: "Label", field: "label", value: (key) => key.spec.label },
      { name: "Origin", field: "origin", isMinor: true, value: ({ spec }) => describeOrigin(spec) },
      {
        name: "Issued",
        field: "issued",
        style: "short",
        value: (key) => key.spec.issued_at_s,
        cell: (key) => relative(key.spec.issued_at_s),
      },
      {
        name: "Last used",
        field: "last_use",
        style: "short",
        value: (key) => key.spec.last_used_s,
        cell: ({ spec }) => spec.last_used_s && relative(spec.last_used_s),
      },
      {
        name: "Expiry",
        field: "end",
        style: "short",
        value: (key) => key.spec.expires_at_s,
        cell: ({ spec }) => spec.expires_at_s && ending(spec.expires_at_s),
      },
      {
        name: "Actions",
        style: "number",
        cell: (key) => [
          changeButton("Rotate", (forms) => forms.rotateKey(key), "small"),
          " ",
          changeButton("Revoke", (forms) => forms.remove(key), "small", true),
        ],
      },
    ],
  });
}
