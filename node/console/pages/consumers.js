// All consumers: their requests, keys and limits.

import * as api from "../api.js";
import { badge, changeButton, heading, joined, named } from "../parts/blocks.js";
import { figures } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { gwctl, relative } from "../parts/format.js";
import { loadLimits, usage } from "../parts/limits.js";
import { ownerColumn, ownerOf, teamFilter } from "../parts/owners.js";
import { search, tableCard } from "../parts/table.js";
import { chosenTeam, fixedRange, timeOptions, timeRange } from "../state.js";

/** @import * as Api from "../types.d.ts" */

/** A key that expires within this time is marked, in seconds. */
const SOON_S = 7 * 86400;

export const title = () => "Consumers";
export const command = () =>
  fixedRange()
    ? gwctl(["traffic"], { by: "consumer", ...timeOptions(), team: chosenTeam() })
    : gwctl(["consumer", "list"], {
      traffic: timeRange(),
      filter: search().q,
      sort: search().sort,
      team: chosenTeam(),
    });

export async function load() {
  const { items, total } = await api.list("consumers", {
    ...search(),
    traffic: timeRange(),
    team: chosenTeam(),
  });
  const consumers = items.map((item) => item.name).join();
  const [keys, limitsOf] = await Promise.all([
    api.list("keys", { q: `consumer=${consumers}`, limit: 10000 }),
    loadLimits({ consumers }),
  ]);
  const keysOf = Map.groupBy(keys.items.map((key) => key.spec), (key) => key.consumer);
  return () => [
    heading(
      "Consumers",
      "API clients, their keys, and how close they are to their limits.",
      teamFilter(),
      changeButton("Add a consumer", (forms) => forms.editConsumer(), "primary"),
    ),
    tableCard("", {
      label: "Consumers",
      rows: items,
      total,
      key: (consumer) => consumer.name,
      filter: "acme, group:gold or errors>1",
      empty: "There are no consumers yet.",
      columns: [
        {
          name: "Consumer",
          field: "name",
          style: "short",
          cell: (
            { name, spec },
          ) => [named("consumer", name), " ", spec.disabled && badge("warn", "disabled")],
        },
        ...ownerColumn(ownerOf),
        {
          name: "Groups",
          field: "group",
          cell: ({ spec }) => spec.groups && joined(spec.groups.map((name) => named("group", name))),
        },
        { name: "Keys", cell: ({ name }) => describeKeys(keysOf.get(name) ?? []) },
        { name: "Limit used", cell: ({ name }) => limitsOf(name).map(usage)[0] },
        ...figures(
          ["requests", "4xx", "errors", "average", "last_use"],
          (/** @type {Api.Item<Api.Consumer>} */ consumer) => consumer.traffic,
          (consumer) => ({ consumer: consumer.name }),
        ),
      ],
    }),
  ];
}

/** When a key expires. @param {number} at seconds since 1970 */
export function ending(at) {
  const left = at - Date.now() / 1000;
  const text = `${left > 0 ? "expires" : "expired"} ${relative(at)}`;
  return left > 0 && left < SOON_S ? badge("warn", text) : h("span", { class: "quiet" }, text);
}

/** The number of valid keys, and the first expiry. @param {Api.ShownKey[]} keys */
function describeKeys(keys) {
  const ends = keys.map((key) => key.expires_at_s ?? Infinity).filter((at) => at > Date.now() / 1000);
  if (ends.length === 0) return keys.length ? badge("bad", "all expired") : undefined;
  const first = Math.min(...ends);
  return [ends.length, first < Infinity && ["\u2002", ending(first)]];
}
