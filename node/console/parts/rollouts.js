// The open change, the verdicts of guards, and canaries.

import * as api from "../api.js";
import { events, known, reload } from "../state.js";
import { badge, card, changeButton, joined, named, notice, revisionLink, withCode } from "./blocks.js";
import { shareCell } from "./columns.js";
import { h } from "./dom.js";
import { count, percent, sentence, span } from "./format.js";
import { table } from "./table.js";

/** @import * as Api from "../types.d.ts" */
/** @import { Tone } from "./blocks.js" */
/** @import { Child } from "./dom.js" */

/** @type {Record<Api.GuardVerdict | Api.CanaryState, Tone>} */
const TONES = {
  reverted: "bad",
  failed: "bad",
  passed: "good",
  confirmed: "good",
  undecided: "warn",
  running: "plain",
};
/** @type {Record<Api.RolloutReason, string>} */
const REASONS = {
  errors: "it had more errors",
  client_errors: "it had more 4xx responses",
  slow: "it had more slow responses",
  node: "a node has failed",
  person: "somebody has aborted it",
};
/** The admin API leaves out the steps of a canary if they are these. */
const DEFAULT_STEPS = [5, 25, 50, 100];
/** The names and fields of the counts of a comparison. @type {[string, keyof Api.ResponseCounts][]} */
const COUNTS = [["Requests", "requests"], ["4xx", "client_errors"], ["Errors", "errors"], ["Slow", "slow"]];

/** Loads the rollouts, and the verdict of the last guard that this page has seen. */
export async function loadRollouts() {
  const rollouts = await api.rollouts();
  const { change } = rollouts;
  if (change?.guard_ms) known.guard = { revision: change.revision };
  else if (known.guard && !known.guard.report) {
    const { guard } = known;
    try {
      guard.report = (await api.change(guard.revision)).guard;
    } catch (error) {
      // The history has dropped the revision. After other errors, the next refresh tries again.
      if (error instanceof api.Failure && error.status === 404) known.guard = undefined;
    }
  }
  known.rollouts = rollouts;
}

/** The number of requests, or the share of one kind. @param {Api.ResponseCounts} counts @param {keyof Api.ResponseCounts} field */
function figure(counts, field) {
  if (field === "requests") return count(counts.requests);
  return counts.requests ? percent(counts[field] / counts.requests) : "–";
}

/** True if a share has doubled, and risen by 5 points. @param {Api.GuardRow} row @param {keyof Api.ResponseCounts} field */
function hasRisen({ before, after }, field) {
  const [old, now] = [before, after].map((counts) => counts[field] / counts.requests);
  return now >= Math.max(2 * old, old + 0.05);
}

/** As "0.1 % → 38.0 %". @param {Api.GuardRow} row @param {keyof Api.ResponseCounts} field */
const beforeAndAfter = (row, field) => [
  h("span", { class: "quiet" }, figure(row.before, field), "\u00a0→ "),
  h("span", { class: hasRisen(row, field) && "alarm" }, figure(row.after, field)),
];

/** @param {string} label @param {Api.GuardRow[]} rows */
const rowTable = (label, rows) =>
  rows.length > 0 && table({
    label,
    rows,
    key: (row) => row.routes.join(" "),
    columns: [
      {
        name: "Routes (before → after)",
        cell: (row) => joined(row.routes.map((name) => named("route", name))),
      },
      ...COUNTS.map(([name, field]) => ({
        name,
        style: /** @type {const} */ ("number"),
        cell: (/** @type {Api.GuardRow} */ row) => beforeAndAfter(row, field),
      })),
    ],
  });

/** @param {Api.OpenChange} change */
function progress({ phase, node, guard_ms, left_ms }) {
  if (!guard_ms) return `is reverted in ${span(left_ms / 1000)}, unless somebody confirms it.`;
  // A phase ends only when enough traffic has been judged.
  const left = left_ms < 1000 ? "This phase ends soon" : `This phase has ${span(left_ms / 1000)} left`;
  return `is guarded ${phase === "one_node" ? `on ${node} only` : "on all nodes"}. ${left}.`;
}

/** The change that the cluster may still revert. */
export function openChange() {
  const change = known.rollouts?.change;
  if (!change) return undefined;
  const { revision, author, rows } = change;
  return h(
    "section",
    { class: "card", "aria-label": "Open change" },
    notice(
      "warn",
      revisionLink(revision, `Revision ${revision}`),
      ` by ${author} ${progress(change)}`,
      h(
        "div",
        { class: "actions" },
        changeButton("Confirm", (forms) => api.confirm(revision).then(reload, forms.showFailure), "small"),
        changeButton("Revert", (forms) => forms.undo("revert", revision), "small"),
      ),
    ),
    rowTable("Before and since the change", rows),
  );
}

/** @param {Api.GuardReport} report @param {...Child} more */
const verdictNotice = ({ verdict, message }, ...more) =>
  notice(TONES[verdict], withCode(sentence(message)), more);

/** The verdict of the last guard that this page has seen, until the user dismisses it. */
export function lastVerdict() {
  const { guard } = known;
  if (!guard?.report || guard.isDismissed) return undefined;
  const dismiss = () => {
    guard.isDismissed = true;
    events.dispatchEvent(new Event("draw"));
    document.getElementById("main")?.focus({ preventScroll: true });
  };
  return verdictNotice(
    guard.report,
    " ",
    revisionLink(guard.revision, "See the details"),
    h("div", { class: "actions" }, h("button", { class: "small", onclick: dismiss }, "Dismiss")),
  );
}

/** A verdict with its evidence. @param {Api.GuardReport} report */
export const verdictCard = (report) =>
  card(
    "Verdict of the guard",
    h("div", { class: "inside" }, verdictNotice(report)),
    rowTable("Evidence", report.rows),
  );

/** True if a guard has reverted this change. The revert has the same report. @param {Api.Event} event */
export const isReverted = ({ guard, revision }) =>
  guard?.verdict === "reverted" && guard.message.startsWith(`revision ${revision} `);

/** A verdict in a list of changes. @param {Api.Event} event */
export function verdictCell(event) {
  const { guard, message } = event;
  if (!guard) return undefined;
  // The message of the cluster's revert is the verdict.
  const text = guard.message !== message && withCode(sentence(guard.message));
  const line = (/** @type {Api.GuardRow} */ row) =>
    h(
      "li",
      {},
      `${row.routes.join(", ")}: `,
      joined(COUNTS.map(([name, field]) => [`${name.toLowerCase()} `, beforeAndAfter(row, field)])),
    );
  return [
    (guard.verdict !== "reverted" || isReverted(event)) &&
    h("div", {}, badge(TONES[guard.verdict], guard.verdict), " ", text),
    guard.rows.length > 0 &&
    h("details", {}, h("summary", {}, "Before and after"), h("ul", {}, guard.rows.map(line))),
  ];
}

/** The canary of a route, if it has one. @param {Api.Item<Api.Route>} route */
export function canaryCard({ name, spec }) {
  const status = known.rollouts?.canaries.find(({ route }) => route === name);
  if (!status || !spec.canary || !spec.upstream) return undefined;
  const { state, reason, upstream } = status;
  const { steps = DEFAULT_STEPS, every = "10m" } = spec.canary;
  const step = (/** @type {number} */ share) =>
    share === status.percent ? h("strong", { "aria-current": "step" }, `${share}\u00a0%`) : `${share}\u00a0%`;
  const sides = [
    { side: "stable", upstream: spec.upstream, counts: status.stable },
    { side: "canary", upstream, counts: status.canary },
  ];
  return card(
    "Canary",
    h(
      "div",
      { class: "inside stack" },
      h(
        "p",
        {},
        badge(TONES[state], state),
        " ",
        named("upstream", upstream),
        ` gets ${status.percent}\u00a0% of the clients`,
        reason && `, because ${REASONS[reason]}`,
        ".",
        state === "passed" && withCode(" To finish, make it the route's `upstream`, and remove `canary`."),
      ),
      h("p", {}, "Steps: ", joined(steps.map(step)), `. Each needs ${every} and 100 requests.`),
      h(
        "div",
        { class: "actions" },
        state === "running" && changeButton("Promote", (forms) => forms.steerCanary("promote", name)),
        state !== "failed" && changeButton("Abort", (forms) => forms.steerCanary("abort", name), "", true),
        changeButton("Restart", (forms) => forms.steerCanary("restart", name)),
      ),
    ),
    table({
      label: "Versions",
      rows: sides,
      key: (row) => row.side,
      columns: [
        { name: "Upstream", cell: (row) => [named("upstream", row.upstream), ` (${row.side})`] },
        ...COUNTS.map(([name, field]) => ({
          name,
          style: /** @type {const} */ ("number"),
          cell: (/** @type {typeof sides[0]} */ { side, counts }) =>
            side === "canary" && field === reason
              ? shareCell(counts[field] / Math.max(counts.requests, 1), true)
              : figure(counts, field),
        })),
      ],
    }),
  );
}
