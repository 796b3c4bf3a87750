// Which route matches a request, why the others do not, and what its policies decide.

import * as api from "../api.js";
import { badge, card, field, heading, joined, legend, named, notice, withCode } from "../parts/blocks.js";
import { h } from "../parts/dom.js";
import { gwctl, plural, sentence } from "../parts/format.js";
import { table, tableCard } from "../parts/table.js";
import { adjust, go, link, parameter } from "../state.js";

/** @import * as Api from "../types.d.ts" */

/** @type {Record<string, import("../parts/blocks.js").Tone>} */
const TONES = { passes: "good", refuses: "bad", would_refuse: "warn" };

/** The lines of the headers. They are not in the URL, because they may contain a key. @type {string[]} */
let headers = [];
/** The body, which is not in the URL either. */
let body = "";

const method = () => parameter("method") || "GET";

export const docs = "docs/reference/routes.md";
export const title = () => "Explain";
export const command = () =>
  gwctl(["route", "explain", method(), parameter("url") || "URL"], { header: headers, data: body });

export async function load() {
  const url = parameter("url");
  const pairs = headers.map((line) => [line.split(":")[0].trim(), line.split(":").slice(1).join(":").trim()]);
  const result = url && await api.explain({ method: method(), url, headers: pairs, body }).catch((error) => {
    // The form must stay, so that the user can correct the error.
    if (error instanceof api.Failure && [400, 403].includes(error.status)) return error;
    throw error;
  });
  return () => [
    heading(
      "Explain",
      "Which route matches a request, and what do its policies decide? No target gets the request.",
    ),
    card("", form()),
    result instanceof Error ? notice("bad", sentence(result.message)) : result && answer(result),
  ];
}

function form() {
  /** @param {SubmitEvent} event */
  function submit(event) {
    event.preventDefault();
    const data = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
    const text = (/** @type {string} */ name) => String(data.get(name)).trim();
    headers = text("headers").split("\n").filter((line) => line.trim());
    body = text("body");
    go(link({ method: text("method").toUpperCase(), url: text("url"), all: undefined }));
  }
  return h(
    "form",
    { class: "request", onsubmit: submit, spellcheck: "false" },
    field("Method", h("input", { name: "method", value: method(), required: true })),
    field(
      "URL",
      h("input", {
        name: "url",
        type: "url",
        value: parameter("url"),
        placeholder: "https://api.example/orders/7",
        required: true,
      }),
    ),
    field(
      "Headers",
      h("textarea", { name: "headers", rows: 2, placeholder: "x-api-key: …" }, headers.join("\n")),
    ),
    field("Body", h("textarea", { name: "body", rows: 2 }, body)),
    h("button", { class: "primary" }, "Explain"),
  );
}

/** @param {Api.ExplainedPolicy} policy */
function why({ caller, why }) {
  if (!caller) return why && withCode(why);
  const { consumer, subject, groups = [] } = caller;
  return [
    "the caller is ",
    consumer ? named("consumer", consumer) : subject ? `the subject ${subject}` : "no consumer",
    groups.length > 0 && [" in ", joined(groups.map((name) => named("group", name)))],
    why && ["; ", withCode(why)],
  ];
}

/** The route that takes the request, and then the near misses. Without either, all routes. @param {Api.Candidate[]} candidates */
export function closest(candidates) {
  const close = candidates.filter((one) => one.is_close);
  return close.length
    ? close.sort((one, other) => Number(!!one.failed) - Number(!!other.failed))
    : candidates;
}

/** @param {Api.Explanation} explanation */
function answer(explanation) {
  const { route, tcp_route, refused, action, policies = [], candidates, candidates_left_out } = explanation;
  const rows = parameter("all") ? candidates : closest(candidates);
  const dropped = Object.entries(explanation.drop_reasons ?? {});
  const refusing = policies.find((policy) => policy.result === "refuses");
  const outcome = refused
    ? `, but the gateway refuses it: ${refused}.`
    : refusing
    ? [", but the policy ", named("policy", refusing.name), ` refuses it with ${refusing.status}.`]
    : `: ${action}`;
  const reasons = legend([explanation.reason, ...policies.map((policy) => policy.reason)]);
  const other = tcp_route
    ? ["The TCP route ", named("tcp_route", tcp_route), " matches the connection."]
    : sentence(refused ?? "No route matches this request.");
  return [
    route
      ? notice(
        refused || refusing ? "warn" : "good",
        ["The route ", named("route", route), " matches this request", outcome],
      )
      : notice("bad", other),
    reasons.length > 0 && card("Reasons", reasons),
    ...dropped.map(([name, why]) => notice("warn", `The node drops the header ${name}: ${why}.`)),
    policies.length > 0 && tableCard("Policies, in execution order", {
      label: "Policies",
      rows: policies,
      key: (policy) => policy.name,
      columns: [
        {
          name: "Policy",
          cell: ({ name, required_by }) =>
            h(
              "span",
              {},
              named("policy", name),
              !!required_by && [" (required by ", named("requirement", required_by), ")"],
            ),
        },
        { name: "Type", style: "short", value: (policy) => policy.type },
        { name: "Result", cell: ({ result }) => badge(TONES[result] ?? "plain", result.replace("_", " ")) },
        { name: "Why", cell: why },
      ],
    }),
    card(
      parameter("all") ? "Routes, in matching order" : "The closest routes",
      table({
        label: "Routes",
        rows,
        key: (row) => `${row.route} ${row.index}`,
        empty: "No route matches this host.",
        columns: [
          { name: "Route", cell: (row) => named("route", row.route) },
          { name: "Conditions", cell: (row) => h("code", {}, row.matcher) },
          { name: "Result", cell: (row) => row.failed ? withCode(row.failed) : badge("good", "matches") },
        ],
      }),
      rows.length < candidates.length
        ? h(
          "p",
          { class: "empty" },
          h("button", { onclick: () => adjust({ all: 1 }, "draw") }, "Show the routes for other paths"),
        )
        : candidates_left_out > 0 &&
          h("p", { class: "empty" }, `${plural(candidates_left_out, "other route")} not shown.`),
    ),
  ];
}
