// All routes, with their traffic.

import * as api from "../api.js";
import { changeButton, heading, named } from "../parts/blocks.js";
import { CHANGED, figures } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { gwctl } from "../parts/format.js";
import { destination, hosts, origin, paths, policiesOf } from "../parts/objects.js";
import { ownerColumn, ownerOf, teamFilter } from "../parts/owners.js";
import { search, tableCard } from "../parts/table.js";
import { chosenTeam, fixedRange, timeOptions, timeRange } from "../state.js";

/** @import * as Api from "../types.d.ts" */

/** The busiest routes come first. */
const ORDER = "-requests";

export const docs = "docs/reference/routes.md";
export const title = () => "Routes";
export const command = () =>
  fixedRange() ? gwctl(["traffic"], { ...timeOptions(), team: chosenTeam() }) : gwctl(["route", "list"], {
    traffic: timeRange(),
    filter: search().q,
    sort: search(ORDER).sort,
    team: chosenTeam(),
  });

/** A line that may be cut off. Its tooltip has the whole text. @param {string[]} texts @param {string} style */
const line = (texts, style) =>
  texts.length > 0 && h("div", { class: style, title: texts.join("\n") }, texts.join(", "));

export async function load() {
  const { items, total } = await api.list("routes", {
    ...search(ORDER),
    traffic: timeRange(),
    team: chosenTeam(),
  });
  return () => [
    heading(
      "Routes",
      "Which requests the gateway accepts, and where it forwards them.",
      teamFilter(),
      changeButton("Add a route", (forms) => forms.editRoute(), "primary"),
    ),
    tableCard("", {
      label: "Routes",
      rows: items,
      total,
      order: ORDER,
      key: (route) => route.name,
      filter: "orders, host:api or errors>1",
      empty: "There are no routes yet.",
      columns: [
        {
          name: "Route",
          field: "name",
          style: "clipped",
          cell: ({ name, spec }) => [
            named("route", name),
            line(origin(spec), "quiet"),
            line(Object.entries(spec.labels ?? {}).map((label) => label.join("=")), "quiet"),
          ],
        },
        ...ownerColumn(ownerOf),
        {
          name: "Path and host",
          field: "path",
          style: "clipped",
          isMinor: true,
          cell: ({ spec }) => [line(paths(spec), "code"), line(hosts(spec), "code quiet")],
        },
        {
          name: "Upstream and policies",
          field: "upstream",
          style: "clipped",
          isMinor: true,
          cell: (route) => [
            destination(route),
            line(policiesOf(route).map(({ name, note }) => name + note), "quiet"),
          ],
        },
        ...figures(
          ["requests", "4xx", "errors", "p99", "last_use"],
          (/** @type {Api.Item<Api.Route>} */ route) => route.traffic,
          (route) => ({ route: route.name }),
        ),
        CHANGED,
      ],
    }),
  ];
}
