// The requests of each consumer in a month, as `gwctl usage --month` prints them.

import * as api from "../api.js";
import { card, field, heading, named, notice } from "../parts/blocks.js";
import { h } from "../parts/dom.js";
import { count, gwctl, time } from "../parts/format.js";
import { teamFilter } from "../parts/owners.js";
import { table } from "../parts/table.js";
import { adjust, chosenTeam, nodeName, parameter } from "../state.js";

/** @import * as Api from "../types.d.ts" */

/** @typedef {{field: string, value: (item: Api.ConsumerRequests) => string | number | undefined, isCount?: boolean}} BillColumn */

/** The months whose counts the nodes keep. */
const MONTHS = 14;
const SPLITS = ["", "group", "route", "group,route"];
/** A bill with more rows takes the nodes seconds, so it is loaded at most once a minute. */
const LARGE_ROWS = 5000;
const LARGE_REFRESH_MS = 60_000;

/** @type {{key: string, loadedAt: number, report: Api.AdmittedReport} | undefined} */
let large;

/** As "2026-11", the present one first. */
function months() {
  const now = new Date();
  return Array.from(
    { length: MONTHS },
    (_, ago) => new Date(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - ago)).toISOString().slice(0, 7),
  );
}

const chosenMonth = () => months().find((month) => month === parameter("month")) ?? months()[0];
const chosenSplit = () => SPLITS.find((split) => split === parameter("by")) ?? "";

export const title = () => "Bill";
export const docs = "docs/recipes/sell.md";
export const command = () =>
  gwctl(["usage"], { month: chosenMonth(), by: chosenSplit(), team: chosenTeam() });

/** @param {string} month @param {string} by */
async function loadReport(month, by) {
  const [year, number] = month.split("-").map(Number);
  const [from_s, to_s] = [number - 1, number].map((index) => Date.UTC(year, index) / 1000);
  const query = { from_s, to_s, by, team: chosenTeam() };
  const key = JSON.stringify(query);
  if (large?.key === key && Date.now() - large.loadedAt < LARGE_REFRESH_MS) return large.report;
  const report = await api.bill(query);
  large = report.items.length > LARGE_ROWS ? { key, loadedAt: Date.now(), report } : undefined;
  return report;
}

export async function load() {
  const month = chosenMonth();
  const by = chosenSplit();
  const report = await loadReport(month, by);
  const columns = listColumns(report, by);
  const admitted = report.items.reduce((sum, item) => sum + item.admitted, 0);
  const download = () => save(`bill-${month}.csv`, csv(month, columns, report.items));
  return () => [
    heading(
      "Bill",
      `Admitted in ${month} (UTC): ${count(admitted)}`,
      teamFilter(),
      h("button", { class: "primary", onclick: download }, "Download CSV"),
    ),
    h("div", {}, describeGaps(report).map((gap) => notice("warn", gap))),
    card(
      "",
      h(
        "div",
        { class: "filters" },
        field("Month", select("month", months(), month)),
        field("Split by", select("by", SPLITS, by)),
      ),
      table({
        label: "Bill",
        rows: report.items,
        key: (item) => `${item.consumer} ${item.group} ${item.route}`,
        filter: "acme or admitted>1000",
        empty: "There are no consumers yet.",
        columns: columns.map(tableColumn),
      }),
    ),
  ];
}

/** @param {string} name of a parameter @param {string[]} values @param {string} chosen */
function select(name, values, chosen) {
  const oninput = (/** @type {Event} */ event) =>
    adjust({ [name]: /** @type {HTMLSelectElement} */ (event.target).value, rows: undefined }, "query");
  const options = values.map((value) =>
    h("option", { value, selected: value === chosen }, value || "nothing")
  );
  return h("select", { "data-value": chosen, oninput }, options);
}

/** @param {Api.AdmittedReport} report @param {string} by @returns {BillColumn[]} */
function listColumns(report, by) {
  const labels = new Set(report.items.flatMap((item) => Object.keys(item.labels ?? {})));
  /** @param {"consumer" | "group" | "route"} field @returns {BillColumn} */
  const text = (field) => ({ field, value: (item) => item[field] });
  /** @param {"admitted" | "refused" | "failed" | "abandoned"} field @returns {BillColumn} */
  const number = (field) => ({ field, value: (item) => item[field] ?? 0, isCount: true });
  /** @param {string} name @returns {BillColumn} */
  const label = (name) => ({
    field: `label:${name}`,
    value: ({ labels = {} }) => Object.hasOwn(labels, name) ? labels[name] : undefined,
  });
  return [
    text("consumer"),
    ...by.includes("group") ? [text("group")] : [],
    ...by.includes("route") ? [text("route")] : [],
    number("admitted"),
    number("refused"),
    number("failed"),
    ...[...labels].sort().map(label),
    number("abandoned"),
  ];
}

/** @param {BillColumn} column @returns {import("../parts/table.js").Column<Api.ConsumerRequests>} */
function tableColumn({ field, value, isCount }) {
  const name = field.replace("label:", "").replace(/^./, (first) => first.toUpperCase());
  if (isCount) return { name, field, value, style: "number", cell: (item) => count(Number(value(item))) };
  if (field === "consumer") return { name, field, value, cell: (item) => named("consumer", item.consumer) };
  return { name, field, value };
}

/** A sentence for each reason why requests may be missing. @param {Api.AdmittedReport} report */
function describeGaps({ from_s, silent = [], left = [], lost = [], crashes = [], restores = [], ...report }) {
  const nameOf = (/** @type {number} */ id) =>
    report.former?.find((node) => node.id === id)?.name ?? nodeName(id);
  const between = (/** @type {Api.RestoreGap} */ gap) => `between ${time(gap.from_s)} and ${time(gap.to_s)}`;
  const missingOf = (/** @type {number} */ id) => {
    const gap = lost.find((node) => node.node_id === id);
    return gap ? `its requests since ${time(gap.from_s)}` : "some of its requests";
  };
  return [
    ...from_s === undefined ? ["No node has statistics for this month."] : [],
    ...silent.map((id) => `Node ${nameOf(id)} did not respond, so some of its requests may be missing.`),
    ...left.map((id) => `Node ${nameOf(id)} has left the cluster, and ${missingOf(id)} may be missing.`),
    ...crashes.map((crash) =>
      `Node ${nameOf(crash.node_id)} crashed or was killed ${between(crash)}, so requests may be missing.`
    ),
    ...restores.map((gap) => `A backup was restored, so the requests ${between(gap)} are missing.`),
    ...report.incomplete ? ["Requests are missing: the statistics of a node are damaged or too large."] : [],
    ...report.unassigned ? [`${count(report.unassigned)} requests of an earlier version are missing.`] : [],
  ];
}

/** The same text as `gwctl` prints. @param {string} month @param {BillColumn[]} columns @param {Api.ConsumerRequests[]} items */
function csv(month, columns, items) {
  const head = ["month", ...columns.map((column) => column.field)];
  const rows = items.map((item) => [month, ...columns.map((column) => String(column.value(item) ?? ""))]);
  return [head, ...rows].map((row) => `${row.map(csvCell).join(",")}\n`).join("");
}

/** Keeps a spreadsheet from running a text as a formula, also one after a semicolon. @param {string} text */
function csvCell(text) {
  const safe = text
    .replace(/[\p{Cc}\u200e\u200f\u202a-\u202e\u2066-\u2069]/gu, "\ufffd")
    .split(";")
    .map((part) => /^[ "]*[=+\-@]/.test(part) ? `'${part}` : part)
    .join(";");
  return /[,;"]/.test(safe) ? `"${safe.replaceAll('"', '""')}"` : safe;
}

/** @param {string} name of the file @param {string} text */
function save(name, text) {
  const href = URL.createObjectURL(new Blob([text], { type: "text/csv" }));
  h("a", { href, download: name }).click();
  URL.revokeObjectURL(href);
}
