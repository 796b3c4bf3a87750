// Is all well? If not: since when, and which change caused it.

import * as api from "../api.js";
import { card, changeButton, icon, joined, meter, named, revisionLink } from "../parts/blocks.js";
import { charts } from "../parts/chart.js";
import { ERRORS_BAD, errorShare, figures, objectsOf, subject } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { count, duration, gwctl, percent, relative, sentence, span, time } from "../parts/format.js";
import { table } from "../parts/table.js";
import { known, link, timeRange } from "../state.js";

/** @import * as Api from "../types.d.ts" */
/** @import { Child } from "../parts/dom.js" */

/** A change is suspected if errors begin within this time after it, in seconds. */
const SUSPECTED_S = 120;
/** Requests of this time count as present, in seconds. */
const PRESENT_S = 300;

export const title = () => "Overview";
export const command = () => gwctl(["traffic"], { since: timeRange() });

export async function load() {
  const isByMinute = ["15m", "1h", "6h"].includes(timeRange());
  const [routes, consumers, series, minutes, doctor, history] = await Promise.all([
    api.traffic({ since: timeRange(), limit: 10 }),
    api.list("consumers", { traffic: timeRange(), q: "errors>0", sort: "-errors", limit: 5 }),
    api.series({ since: timeRange() }),
    isByMinute ? undefined : api.series({ since: "1h" }),
    api.problems(),
    api.history({ limit: 10 }),
  ]);
  const failing = routes.worse?.some((route) => route.change.errors)
    ? undefined
    : failingNow(minutes ?? series);
  const culprits = failing &&
    await api.list("routes", { traffic: "5m", q: "errors>1", sort: "-requests", limit: 3 });
  const suspicions = () => [
    ...(routes.worse ?? []).map((route) => worseRoute(route, history.items)),
    ...(failing ? [failingRequests(failing, culprits?.items ?? [], history.items)] : []),
  ];
  return () => [
    verdict(routes, [...suspicions(), ...problems(doctor, routes)], doctor.checks),
    charts(series),
    h(
      "div",
      { class: "columns" },
      card("Busiest routes", busiest(routes.rows)),
      h(
        "div",
        { class: "stack" },
        card(
          "Consumers with errors",
          table({
            label: "Consumers",
            rows: consumers.items.flatMap((item) => item.traffic ?? []),
            key: (row) => row.keys[0],
            columns: [
              subject("consumer"),
              ...figures(["requests", "errors"], (/** @type {Api.TrafficRow} */ row) => row),
            ],
            empty: "No consumer has had an error.",
          }),
        ),
        card("Recent changes", changes(history.items.slice(0, 3))),
      ),
    ),
  ];
}

/** @param {Api.TrafficReport} traffic @param {HTMLElement[]} found @param {number} checks */
function verdict({ total }, found, checks) {
  const isWell = found.length === 0;
  const text = isWell
    ? "All is well"
    : found.length === 1
    ? "1 problem needs attention"
    : `${found.length} problems need attention`;
  const numbers = total.ms
    ? `${count(total.requests)} requests in this time, ${percent(errorShare(total))} errors, p99 ${
      duration(total.ms.p99)
    }.`
    : "There were no requests in this time.";
  return h(
    "section",
    { class: `card verdict ${isWell ? "good" : "bad"}` },
    h(
      "div",
      { class: "summary" },
      icon(isWell ? "good" : "bad"),
      h(
        "div",
        {},
        h("h1", {}, text),
        h("p", { class: "quiet" }, numbers, isWell && ` All ${checks} checks of the cluster pass.`),
      ),
    ),
    !isWell && h("ul", {}, found),
  );
}

/** @param {Api.WorseRoute} worse @param {Api.Event[]} events */
function worseRoute({ route, change: { errors, slower }, since_s, after_s, ...cause }, events) {
  const what = [
    named("route", route),
    errors && `: errors rose from ${percent(errors.from)} to ${percent(errors.to)}`,
    slower && `: p99 rose from ${duration(slower.from_ms)} to ${duration(slower.to_ms)}`,
    since_s && ` at ${time(since_s)}`,
  ];
  return suspicion(what, after_s ? `${span(after_s)} after` : "Just after", cause, events);
}

/**
 * @param {{share: number, since: number, revision?: number}} failing
 * @param {Api.Item[]} routes the busiest routes with errors
 * @param {Api.Event[]} events
 */
function failingRequests({ share, since, revision }, routes, events) {
  const where = routes.length > 0 &&
    [", above all on ", joined(routes.map((route) => named("route", route.name)))];
  const cause = events.find((event) => event.revision === revision) ?? { revision };
  return suspicion(
    [`${percent(share)} of the requests fail since ${time(since)}`, where],
    "This began with",
    cause,
    events,
  );
}

/** The problems of the cluster that no other finding names. @param {Api.ProblemReport} doctor @param {Api.TrafficReport} traffic */
function problems({ problems }, { worse = [] }) {
  const isNew = (/** @type {Api.FoundProblem} */ { problem, subject }) =>
    problem !== "ErrorsUp" || !worse.some(({ route }) => route === subject);
  // The nodes wait for a minute before they call a member down.
  const isReported = problems.some(({ problem }) => problem === "NodeDown");
  const away = known.cluster?.members.filter((member) => member.problem && !isReported) ?? [];
  return [
    ...problems.filter(isNew).map(problem),
    ...away.map(({ name, health, problem }) =>
      finding(`Node ${name} is ${health}`, problem && sentence(problem), pageButton("cluster", "Cluster"))
    ),
  ];
}

/**
 * Finds out whether requests fail at present, and since when. Nodes only report routes that have become
 * worse, and need some earlier traffic for that.
 * @param {Api.TrafficSeries} minutes
 */
export function failingNow({ points, installs, step_s, to_s }) {
  const [newest] = points.slice(-1);
  const isBad = (/** @type {Api.TrafficPoint} */ point) => errorShare(point) >= ERRORS_BAD;
  // The last minute may have only a few requests so far.
  const present = newest?.requests >= 100 ? [newest] : points.slice(-2);
  const sum = (/** @type {"requests" | "errors"} */ name) =>
    present.reduce((sum, point) => sum + point[name], 0);
  const share = errorShare({ requests: sum("requests"), errors: sum("errors") });
  if (share < ERRORS_BAD || newest.from_s < to_s - PRESENT_S) return undefined;
  const end = points.findLastIndex(isBad);
  const begin = points.findLastIndex((point, at) => at < end && !isBad(point)) + 1;
  const since = points[begin].from_s;
  // Without a good minute before, nobody knows what has changed.
  const cause = begin > 0
    ? installs.findLast(([, at]) => at >= since - SUSPECTED_S && at < since + step_s)
    : undefined;
  return { share, since, revision: cause?.[0] };
}

/** @param {Child} what @param {Child} detail @param {Child} actions */
function finding(what, detail, actions) {
  return h(
    "li",
    {},
    h("div", {}, h("p", { class: "what" }, what), h("p", { class: "quiet" }, detail)),
    h("div", { class: "actions" }, actions),
  );
}

/**
 * A finding with the change that may have caused it.
 * @param {Child} what
 * @param {string} when
 * @param {{revision?: number, author?: string, message?: string}} cause
 * @param {Api.Event[]} events
 */
function suspicion(what, when, { revision, author, message }, events) {
  if (!revision) return finding(what, "No change of the config is known to have caused this.", undefined);
  const event = events.find((event) => event.revision === revision);
  const undo = event && undoOf(event, events)?.revision;
  return finding(what, [
    `${when} `,
    revisionLink(revision),
    author && ` by ${author}`,
    message && `: “${message}”`,
    undo && [". Undone by ", revisionLink(undo), "; the statistics take a few minutes to recover."],
  ], [
    h("a", { class: "button", href: link({ page: "revision", revision }) }, "Compare"),
    !undo && changeButton("Revert", (forms) => forms.undo("revert", revision), "primary"),
  ]);
}

/**
 * Returns the revert or rollback that has undone a change, if it is the only later change of its objects.
 * @param {Api.Event} change
 * @param {Api.Event[]} events
 */
export function undoOf(change, events) {
  const names = (/** @type {Api.Event} */ { objects = [] }) =>
    objects.map(({ kind, name }) => `${kind} ${name}`);
  const changed = names(change);
  const later = events.filter((event) =>
    event.number > change.number && names(event).some((name) => changed.includes(name))
  );
  return later.length === 1 && /\/(revert|rollback)$/.test(later[0].request) ? later[0] : undefined;
}

/** @param {string} page @param {string} text @param {string} [q] */
const pageButton = (page, text, q) => h("a", { class: "button", href: link({ page, q }) }, text);

/** @param {Api.FoundProblem} problem */
function problem({ problem, subject, what, clients, next, since_ms }) {
  const button = problem === "TargetsOut"
    ? pageButton("upstreams", "Targets", `upstream=${subject}`)
    : problem.match(/^No/) && pageButton("cluster", "Cluster");
  return finding(
    sentence(what).slice(0, -1),
    `Since ${time(since_ms / 1000)}. Clients: ${clients}. Next step: ${next}`,
    button,
  );
}

/** @param {Api.TrafficRow[]} rows */
function busiest(rows) {
  const [requests, ...others] = figures(
    ["requests", "4xx", "errors", "p99"],
    (/** @type {Api.TrafficRow} */ row) => row,
  );
  const most = Math.max(1, ...rows.map((row) => row.requests));
  return table({
    label: "Routes",
    rows,
    key: (row) => row.keys[0],
    empty: "There were no requests in this time.",
    columns: [
      subject("route"),
      {
        ...requests,
        cell: (row) =>
          h("span", { class: "usage" }, meter(row.requests / most), h("span", {}, count(row.requests))),
      },
      ...others,
      {
        name: "Busiest consumer",
        field: "busiest",
        style: "short",
        value: (row) => row.busiest?.consumer,
        cell: ({ busiest, requests }) =>
          busiest &&
          [
            named("consumer", busiest.consumer),
            h("span", { class: "quiet" }, ` ${Math.round(100 * busiest.requests / requests)}\u00a0%`),
          ],
      },
    ],
  });
}

/** @param {Api.Event[]} events */
function changes(events) {
  if (events.length === 0) return h("p", { class: "empty" }, "The config has not been changed yet.");
  return h(
    "ul",
    { class: "changes" },
    events.map((event) =>
      h(
        "li",
        { "data-key": event.number },
        revisionLink(event.revision ?? 0, `#${event.revision}`),
        h(
          "div",
          {},
          h("p", {}, event.message ?? objectsOf(event)),
          h("p", { class: "quiet" }, `${event.author}, ${relative(event.at_ms / 1000)}`),
        ),
      )
    ),
  );
}
