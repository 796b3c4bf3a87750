// The recent failed and refused requests of all nodes.

import * as api from "../api.js";
import { card, field, heading, legend, named, notice, withoutConsumerRemark } from "../parts/blocks.js";
import { h } from "../parts/dom.js";
import { duration, gwctl, relative, sentence } from "../parts/format.js";
import { teamFilter } from "../parts/owners.js";
import { table } from "../parts/table.js";
import { chosenTeam, go, link, parameter } from "../state.js";
import { clientAddress, requestLine, status } from "./request.js";

/** The parameters of the URL, with an example of each. */
const FILTERS = { route: "orders", consumer: "acme", reason: "key_missing", status: "429 or 5xx" };
const REQUESTS_MAX = 300;

const filters = () => Object.fromEntries(Object.keys(FILTERS).map((name) => [name, parameter(name)]));

/** False for an empty filter, and for placeholders such as "(none)". @param {string} filter */
const isName = (filter) => /^[^(]/.test(filter);

export const docs = "docs/reference/monitoring.md";
export const title = () => "Requests";
export const command = () => gwctl(["requests"], { ...filters(), team: chosenTeam() });

/** A mistyped name is an error, but the requests of a deleted object can still be listed. */
async function find() {
  const filter = filters();
  const found = await api.failedRequests({
    ...filter,
    team: chosenTeam(),
    limit: Number(parameter("limit")) || REQUESTS_MAX,
  });
  for (const kind of /** @type {const} */ (["route", "consumer"])) {
    if (found.items.length === 0 && isName(filter[kind])) await api.object(`${kind}s`, filter[kind]);
  }
  return found;
}

export async function load() {
  const found = await find().catch((error) => {
    // The form must stay, so that the user can correct the error.
    if (error instanceof api.Failure && [400, 404].includes(error.status)) return error;
    throw error;
  });
  return () => [
    heading(
      "Requests",
      "Recent failed and refused requests, the newest first. To find one, paste its id into the search.",
      teamFilter(),
    ),
    card("", form()),
    found instanceof Error ? notice("bad", sentence(found.message)) : card(
      "",
      list(found.items),
      legend(found.items.map((request) => request.reason)),
      isName(parameter("consumer")) && withoutConsumerRemark(),
    ),
  ];
}

function form() {
  /** @param {SubmitEvent} event */
  function submit(event) {
    event.preventDefault();
    const data = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
    go(link(Object.fromEntries([...data].map(([name, value]) => [name, String(value).trim()]))));
  }
  return h(
    "form",
    { class: "filters", onsubmit: submit, spellcheck: "false" },
    Object.entries(FILTERS).map(([name, example]) =>
      field(
        name[0].toUpperCase() + name.slice(1),
        h("input", { name, value: parameter(name), placeholder: `such as ${example}` }),
      )
    ),
    h("button", { class: "primary" }, "Filter"),
  );
}

/** @param {import("../types.d.ts").FailedRequest[]} rows */
function list(rows) {
  return table({
    label: "Requests",
    rows,
    key: (row) => `${row.request_id} ${row.at_ms}`,
    empty: "No recent failed or refused request was found.",
    columns: [
      { name: "When", style: "short", cell: (row) => relative(row.at_ms / 1000) },
      {
        name: "Request",
        cell: (row) =>
          h("a", { href: link({ page: "request", name: row.request_id }) }, requestLine(row, 80)),
      },
      { name: "Status", style: "short", cell: status },
      { name: "Route", cell: (row) => named("route", row.route ?? "(none)") },
      { name: "Caller", cell: (row) => row.consumer ? named("consumer", row.consumer) : clientAddress(row) },
      { name: "Took", style: "number", cell: (row) => duration(row.duration_ms) },
    ],
  });
}
