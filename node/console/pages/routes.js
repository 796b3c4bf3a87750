// All routes, with their traffic.

import * as api from "../api.js";
import { card, changeButton, heading, joined, named } from "../parts/blocks.js";
import { CHANGED, figures } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { gwctl } from "../parts/format.js";
import { destination, hosts, paths } from "../parts/objects.js";
import { search, table } from "../parts/table.js";
import { timeRange } from "../state.js";

/** @import * as Api from "../types.d.ts" */

export const title = () => "Routes";
export const command = () =>
  gwctl(["route", "list"], { traffic: timeRange(), filter: search().q, sort: search().sort });

/** @param {string[]} texts */
const lines = (texts) => texts.map((text) => h("div", {}, text));

export async function load() {
  const { items, total } = await api.list("routes", { ...search(), traffic: timeRange() });
  return () => [
    heading(
      "Routes",
      "Which requests the gateway takes, and where it sends them.",
      changeButton("Add a route", (forms) => forms.editRoute(), "primary"),
    ),
    card(
      "",
      table({
        label: "Routes",
        rows: items,
        total,
        key: (route) => route.name,
        filter: "orders, host:api or errors>1",
        empty: "There are no routes yet.",
        columns: [
          { name: "Route", field: "name", style: "short", cell: (route) => named("route", route.name) },
          { name: "Host", field: "host", style: "code", cell: (route) => lines(hosts(route.spec)) },
          { name: "Path", field: "path", style: "code", cell: (route) => lines(paths(route.spec)) },
          { name: "Upstream", field: "upstream", style: "short", cell: (route) => destination(route.spec) },
          {
            name: "Policies",
            field: "policy",
            cell: ({ spec }) => spec.policies && joined(spec.policies.map((name) => named("policy", name))),
          },
          ...figures(
            ["requests", "errors", "p99", "last_use"],
            (/** @type {Api.Item<Api.Route>} */ route) => route.traffic,
          ),
          CHANGED,
        ],
      }),
    ),
  ];
}
