// Shows the problems that the nodes report, in their order. The console looks for none itself.

import * as api from "../api.js";
import { link, nodeName, reload } from "../state.js";
import { address, badge, changeButton, joined, named, revisionLink, withCode } from "./blocks.js";
import { h } from "./dom.js";
import { percent, plural, sentence, time } from "./format.js";

/** @import * as Api from "../types.d.ts" */

/** The routes of a problem that are named. The others are counted. */
const NAMED_MAX = 3;
/** The routes that fit into the filter in a link. */
const LINKED_MAX = 100;
/** The kinds of problems that the page Cluster explains. @type {Api.ProblemKind[]} */
const OF_CLUSTER = ["NoQuorum", "NodeDown", "DiskFault", "ConfigStuck"];

/** @param {Api.FoundProblem} problem */
export const isOpen = (problem) => problem.ended_ms === undefined;

/** @param {Api.FoundProblem} problem @returns {import("./blocks.js").Tone} */
export const toneOf = (problem) =>
  !isOpen(problem) ? "plain" : problem.severity === "critical" ? "bad" : "warn";

/** @param {Api.FoundProblem} problem */
export const problemBadge = (problem) =>
  badge(
    toneOf(problem),
    problem.ended_ms ? `recovered at ${time(problem.ended_ms / 1000)}` : problem.severity,
  );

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

/**
 * True if a problem is about an object. Problems of DNS name their upstreams only in the text.
 * @param {Api.FoundProblem} problem
 * @param {string} kind
 * @param {string} name
 */
export function isAbout({ problem, subject, what }, kind, name) {
  const text = ` ${problem === "TargetsOut" ? "upstream" : ""} ${subject} ${what} `;
  return text.replace(/[,:;()]/g, " ").includes(` ${kind} ${name} `);
}

/** As "orders, cart, search and 33 other routes". @param {string[]} routes */
function routeLinks(routes) {
  const more = routes.length - NAMED_MAX;
  const q = routes.length <= LINKED_MAX ? `name=${routes}` : undefined;
  return [
    joined(routes.slice(0, NAMED_MAX).map((name) => named("route", name))),
    more > 0 && [" and ", h("a", { href: link({ page: "routes", q }) }, plural(more, "other route"))],
  ];
}

/** @param {Api.FoundProblem} problem */
function extent(problem) {
  const { impact, routes = [], nodes, since_ms } = problem;
  return [
    impact && isOpen(problem) && [h("strong", {}, percent(impact.share)), " of requests now, "],
    impact &&
    `${isOpen(problem) ? "peak" : "Peak"} ${percent(impact.peak)}, usually ${percent(impact.usual)}. `,
    `${isOpen(problem) ? "Since" : "Began at"} ${time(since_ms / 1000)}`,
    routes.length > 0 && [" on ", routeLinks(routes)],
    !impact && nodes.length > 0 && `, reported by ${nodes.map(nodeName).join(", ")}`,
    ".",
  ];
}

/** @param {Api.FoundProblem} problem @param {Api.Event[]} events @param {string} [route] */
function item(problem, events, route = problem.routes?.[0]) {
  const { revision, impact, subject, routes = [] } = problem;
  const event = revision ? events.find((event) => event.revision === revision) : undefined;
  const undo = event && undoOf(event, events)?.revision;
  /** @param {string} text @param {import("../state.js").Changes} changes */
  const button = (text, changes) => h("a", { class: "button", href: link(changes) }, text);
  const accept = () => Promise.all(routes.map(api.acceptTraffic));
  return h(
    "li",
    { class: toneOf(problem) },
    h(
      "div",
      {},
      h("p", { class: "what" }, problemBadge(problem), " ", withCode(problem.what)),
      h("p", {}, extent(problem)),
      revision && h(
        "p",
        {},
        revisionLink(revision, `Revision ${revision}`),
        event && [` by ${event.author}`, event.message && `: “${event.message}”`],
        undo && [". Undone by ", revisionLink(undo)],
        ".",
      ),
      isOpen(problem) && h(
        "p",
        { class: "quiet" },
        withCode(`${sentence(`Clients: ${problem.clients}`)} Next step: ${problem.next}`),
      ),
    ),
    h(
      "div",
      { class: "actions" },
      problem.problem === "TargetsOut" && button("Targets", { page: "upstreams", q: `upstream=${subject}` }),
      problem.problem === "CertificateEnds" && subject &&
        h("a", { class: "button", href: address("certificate", subject) }, "Certificate"),
      problem.problem.startsWith("Canary") && button("Canary", { page: "route", name: subject }),
      OF_CLUSTER.includes(problem.problem) && button("Cluster", { page: "cluster" }),
      impact && button("Example requests", { page: "requests", route }),
      problem.problem === "ErrorsUp" && isOpen(problem) &&
        changeButton("Accept", (forms) => accept().then(reload, forms.showFailure), "", true),
      revision && isOpen(problem) && !undo &&
        changeButton("Revert", (forms) => forms.undo("revert", revision), "primary"),
    ),
  );
}

/**
 * @param {Api.FoundProblem[]} problems
 * @param {Api.Event[]} events the recent changes, for their authors and messages
 * @param {string} [route] the route that the page is about
 */
export const problemList = (problems, events, route) =>
  problems.length > 0 && h("ul", { class: "problems" }, problems.map((one) => item(one, events, route)));
