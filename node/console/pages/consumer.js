// One consumer: why it gets errors, whether a limit is near, and its keys.

import * as api from "../api.js";
import { badge, card, changeButton, heading, joined, named } from "../parts/blocks.js";
import { figures, subject } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { count, gwctl, relative } from "../parts/format.js";
import { loadLimits, usage } from "../parts/limits.js";
import { actions, configAndHistory } from "../parts/objects.js";
import { table } from "../parts/table.js";
import { parameter, timeRange } from "../state.js";
import { ending } from "./consumers.js";
import { reason } from "./route.js";

/** @import * as Api from "../types.d.ts" */

/** The most routes for which the reasons of failures are loaded. */
const EXPLAINED_MAX = 3;

export const title = () => parameter("name");
export const command = () => gwctl(["traffic"], { consumer: title(), since: timeRange() });

/** @param {Api.TrafficRow} row */
const failures = (row) => (row.errors ?? 0) + (row.client_errors ?? 0);

export async function load() {
  const name = title();
  const [consumer, routes, keys, limitsOf, history] = await Promise.all([
    api.object("consumers", name),
    api.traffic({ consumer: name, since: timeRange(), limit: 300 }),
    api.list("keys", { q: `consumer=${name}`, last_use: true }),
    loadLimits(),
    api.history({ consumer: name, limit: 10 }),
  ]);
  const failing = routes.rows.filter(failures).sort((one, other) => failures(other) - failures(one)).slice(
    0,
    EXPLAINED_MAX,
  );
  // Reasons are counted by route, and not by consumer.
  const reasons = new Map(
    await Promise.all(failing.map(async ({ keys: [route] }) => {
      const { rows } = await api.traffic({ route, by: "code", since: timeRange(), limit: 2 });
      return /** @type {const} */ ([route, rows.map((row) => reason(row.keys[0])).join(", ")]);
    })),
  );
  const { groups, disabled } = consumer.spec;
  return () => [
    heading(
      [name, " ", disabled && badge("warn", "disabled")],
      groups
        ? ["Consumer in ", joined(groups.map((name) => named("group", name)))]
        : "Consumer without a group",
      changeButton("Edit", (forms) => forms.editConsumer(consumer), "", true),
      actions(consumer),
      changeButton("Issue a key", (forms) => forms.issueKey(name), "primary"),
    ),
    card(
      "Routes",
      table({
        label: "Routes",
        rows: routes.rows,
        key: (row) => row.keys[0],
        empty: "There were no requests in this time.",
        columns: [
          subject("route"),
          {
            name: "Why the route fails most",
            field: "why",
            value: (row) => reasons.get(row.keys[0]) || undefined,
          },
          ...figures(
            ["requests", "4xx", "errors", "average", "last_use"],
            (/** @type {Api.TrafficRow} */ row) => row,
          ),
        ],
      }),
    ),
    card(
      "Limits and quotas",
      table({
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
            name: "Requests",
            cell: ({ used, allowed, period }) => `${count(used)} of ${count(allowed)} ${period}`,
          },
          { name: "Used", field: "used", style: "number", value: (limit) => limit.share, cell: usage },
        ],
      }),
    ),
    card("Keys", keyTable(keys.items)),
    configAndHistory(consumer, history),
  ];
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
      {
        name: "Issued",
        field: "issued",
        style: "short",
        value: (key) => key.spec.issued_at_s,
        cell: (key) => relative(key.spec.issued_at_s),
      },
      {
        name: "Last use",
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
