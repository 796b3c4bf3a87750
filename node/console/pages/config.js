// The objects that have no page of their own kind. They are edited as YAML.

import * as api from "../api.js";
import { card, changeButton, heading, named, PLURALS, tabs } from "../parts/blocks.js";
import { CHANGED } from "../parts/columns.js";
import { gwctl } from "../parts/format.js";
import { search, table } from "../parts/table.js";
import { parameter } from "../state.js";

/** @type {Record<string, string>} */
const KINDS = {
  policy: "Policies",
  requirement: "Requirements",
  group: "Groups",
  tcp_route: "TCP routes",
  sink: "Sinks",
};

const kind = () => Object.hasOwn(KINDS, parameter("kind")) ? parameter("kind") : "policy";

export const title = () => KINDS[kind()];
export const command = () =>
  gwctl([kind().replace("_", "-"), "list"], { filter: search().q, sort: search().sort });

/** The beginning of the fields in one line. @param {object} spec */
function summary(spec) {
  const text = JSON.stringify({ ...spec, type: undefined }).slice(1, -1).replace(/"([:,])|(,)"/g, "$1$2 ")
    .replaceAll('"', "");
  return text.length > 90 ? `${text.slice(0, 90)}…` : text || undefined;
}

export async function load() {
  const { items, total } = await api.list(PLURALS[kind()] ?? "policies", search());
  return () => [
    heading(
      "Config",
      "Everything besides routes, consumers and upstreams.",
      changeButton("Apply a document", (forms) => forms.editYaml(undefined, kind()), "primary"),
    ),
    tabs("config", KINDS, kind()),
    card(
      "",
      table({
        label: title(),
        rows: items,
        total,
        key: (item) => item.name,
        filter: kind() === "policy" ? "keys or type:rate-limit" : "a part of the name",
        empty: "There are none yet.",
        columns: [
          { name: "Name", field: "name", style: "short", cell: (item) => named(item.kind, item.name) },
          {
            name: "Type",
            field: kind() === "policy" ? "type" : undefined,
            cell: ({ spec }) => "type" in spec ? String(spec.type) : undefined,
          },
          {
            name: "Fields",
            style: "code",
            cell: ({ spec }) => summary(spec),
          },
          CHANGED,
        ],
      }),
    ),
  ];
}
