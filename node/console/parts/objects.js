// Describes objects of the config.

import { card, changeButton, joined, named } from "./blocks.js";
import { EVENT } from "./columns.js";
import { h } from "./dom.js";
import { table } from "./table.js";
import { yaml } from "./yaml.js";

/** @import * as Api from "../types.d.ts" */

/** @param {Api.Route} route */
export const hosts = (route) => route.hosts ?? ["*"];

/** The methods and the path of each match. @param {Api.Route} route */
export function paths(route) {
  return (route.match ?? [{}]).map(({ path, methods }) =>
    [methods?.join("|"), Object.values(path ?? {})[0] ?? "/"].join(" ").trim()
  );
}

/** What a route does with requests. @param {Api.Route} route */
export function destination(route) {
  const upstreams = route.upstream ? [route.upstream] : route.upstreams?.map((split) => split.upstream);
  if (upstreams) return joined(upstreams.map((name) => named("upstream", name)));
  const text = route.compose
    ? "composition"
    : route.redirect
    ? "redirect"
    : `response ${route.respond?.status ?? 200}`;
  return h("span", { class: "quiet" }, text);
}

/** The buttons that every object has. @param {Api.Item} item */
export function actions(item) {
  return [
    changeButton("Edit YAML", (forms) => forms.editYaml(item)),
    changeButton("Delete", (forms) => forms.remove(item)),
  ];
}

/** The config of an object beside its changes. @param {Api.Item} item @param {Api.HistoryReport} history */
export function configAndHistory(item, history) {
  return h(
    "div",
    { class: "columns" },
    card(
      "History",
      table({
        label: "History",
        rows: history.items,
        key: (event) => event.number,
        columns: EVENT.slice(0, 4),
        empty: "The last change is older than the history.",
      }),
    ),
    card("Config", h("pre", { class: "inside" }, yaml(item.spec).join("\n"))),
  );
}
