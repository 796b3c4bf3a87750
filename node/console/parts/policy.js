// What a policy has done: its decisions, the findings of a firewall, and the hits of a cache.

import * as api from "../api.js";
import { link } from "../state.js";
import { badge, card, changeButton, legend } from "./blocks.js";
import { h } from "./dom.js";
import { count, percent, plural } from "./format.js";
import { table } from "./table.js";

/** @import * as Api from "../types.d.ts" */
/** @import { Child } from "./dom.js" */

/** @typedef {Api.Item<Api.Specs["policies"]>} Policy */

/** The firewall's rule for requests that are too large to inspect. No exception lets them pass. */
const TOO_LARGE_RULE = 200_008;
/** The outcomes for which the cache has sent the body, as in `gwctl cache stats`. */
const HITS = ["hit", "stale", "joined", "revalidated"];
/** The rules of a finding that are described. Free text can match dozens. */
const DESCRIBED_MAX = 4;
const SINCE = "On all nodes, since each was started.";

/** @param {Record<string, string | false>} values by their labels */
function counters(values) {
  return h(
    "dl",
    { class: "counters" },
    Object.entries(values).map(([label, value]) =>
      value && h("div", {}, h("dt", { class: "quiet" }, label), h("dd", {}, value))
    ),
  );
}

/** @param {...Child} content */
const remark = (...content) => h("p", { class: "remark" }, content);

/** Returns a function that draws the cards of a policy's page. @param {Policy} item @returns {Promise<() => Child>} */
export async function loadActivity(item) {
  const { name, spec } = item;
  if (spec.type === "cache") {
    const [report, routes] = await Promise.all([
      api.cache(name),
      api.list("routes", { q: `policy=${name}`, limit: 100 }),
    ]);
    return () => cache(report, routes.items.map((route) => route.name));
  }
  const [stats, found] = await Promise.all([
    api.policyStats(name),
    spec.type === "waf" && api.findings(name),
  ]);
  const counts = Object.hasOwn(stats.policies, name) && stats.policies[name];
  return () => [counts && decisions(counts, spec.shadow === true), found && findings(item, found.items)];
}

/** @param {Api.PolicyCounts} counts @param {boolean} isShadow */
function decisions({ admitted, refused, would_refuse, reasons }, isShadow) {
  const rows = Object.entries(reasons).sort((one, other) => other[1] - one[1]);
  return card(
    "Requests",
    counters({
      Passed: count(admitted),
      Refused: count(refused),
      "Would be refused": (isShadow || would_refuse > 0) && count(would_refuse),
      "Share refused": percent(refused / Math.max(admitted + refused + would_refuse, 1)),
    }),
    remark(SINCE, isShadow && " The policy is in shadow mode, so it refuses nothing."),
    rows.length > 0 && table({
      label: "Reasons",
      rows,
      key: ([reason]) => reason,
      columns: [
        { name: "Reason", cell: ([reason]) => h("a", { href: link({ page: "requests", reason }) }, reason) },
        { name: "Requests", style: "number", cell: ([, number]) => count(number) },
      ],
    }),
    legend(Object.keys(reasons)),
  );
}

/** True if the policy has an exception for all rules of a finding. @param {Policy["spec"]} spec @param {Api.SuggestedException} finding */
function isExcepted(spec, { rules, target }) {
  const exceptions = /** @type {{rules?: number[], target?: string}[]} */ (spec.except ?? []);
  return rules.every((rule) =>
    exceptions.some((one) => one.rules?.includes(rule) && (!one.target || one.target === target))
  );
}

/** A line for each rule, with its description. @param {Api.SuggestedException} finding */
function ruleList({ rules, descriptions = {} }) {
  const lines = rules.map((rule) =>
    h("div", {}, h("span", { class: "quiet" }, rule), " ", descriptions[rule])
  );
  const more = lines.splice(DESCRIBED_MAX);
  return [
    lines,
    more.length > 0 && h("details", {}, h("summary", {}, plural(more.length, "more rule")), more),
  ];
}

/** @param {Policy} item @param {Api.SuggestedException[]} rows */
function findings(item, rows) {
  const action = (/** @type {Api.SuggestedException} */ row) =>
    row.rules.includes(TOO_LARGE_RULE)
      ? h("span", { class: "quiet" }, "Too large to inspect")
      : isExcepted(item.spec, row)
      ? badge("good", "excepted")
      : changeButton("Add the exception", (forms) => forms.addException(item, row), "small");
  return card(
    "Recent findings",
    table({
      label: "Findings",
      rows,
      key: (row) => `${row.target} ${row.rules}`,
      empty: "The firewall has no recent findings.",
      columns: [
        {
          name: "Field",
          field: "field",
          value: (row) => row.target,
          cell: (row) => row.target ? h("code", {}, row.target) : "the whole request",
        },
        { name: "Rules", field: "rules", value: (row) => row.rules.join(", "), cell: ruleList },
        {
          name: "Requests",
          field: "requests",
          style: "number",
          value: (row) => row.requests,
          cell: (row) => count(row.requests),
        },
        { name: "Exception", style: "number", cell: action },
      ],
    }),
    rows.length > 0 && remark(
      "Add an exception only if its requests are harmless (docs/recipes/firewall.md). ",
      h("a", { href: link({ page: "requests", reason: "attack_found" }) }, "See the refused requests"),
      ".",
    ),
  );
}

/** @param {Api.CacheReport} report @param {string[]} routes */
function cache(report, routes) {
  const sum = (/** @type {(usage: Api.CacheUsage) => number} */ read) =>
    Object.values(report.nodes).reduce((sum, usage) => sum + read(usage), 0);
  const requests = (/** @type {string[] | undefined} */ outcomes) =>
    sum(({ requests }) =>
      (outcomes ?? Object.keys(requests)).reduce((sum, one) => sum + (requests[one] ?? 0), 0)
    );
  const [all, hits] = [requests(undefined), requests(HITS)];
  const used = sum((usage) => usage.bytes);
  const capacity = sum((usage) => usage.bytes_max);
  const mebibytes = (/** @type {number} */ bytes) => count(Math.ceil(bytes / 2 ** 20));
  return card(
    "Cache",
    counters({
      "Hit ratio": all ? percent(hits / all) : "–",
      Hits: count(hits),
      Misses: count(requests(["miss"])),
      Bypassed: count(requests(["bypass"])),
    }),
    remark(
      `${SINCE} `,
      // A team does not learn how much memory all owners use.
      capacity > 0 && `All cache policies together use ${mebibytes(used)} of ${mebibytes(capacity)} MiB. `,
      changeButton("Purge", (forms) => forms.purge(routes), "", true),
    ),
  );
}
