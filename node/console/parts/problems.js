// Shows the problems that the nodes report, in their order. The console looks for none itself.

import * as api from "../api.js";
import { link, nodeName, ownTeam, reload } from "../state.js";
import { address, badge, changeButton, joined, named, revisionLink, withCode } from "./blocks.js";
import { h } from "./dom.js";
import { percent, plural, sentence, time } from "./format.js";

/** @import * as Api from "../types.d.ts" */

/** The routes of a problem that are named. The others are counted. */
const NAMED_MAX = 3;
/** The routes that fit into the filter in a link. */
const LINKED_MAX = 100;
/** The kinds of problems that the page Cluster explains. @type {Api.ProblemKind[]} */
const OF_CLUSTER = ["NoQuorum", "NodeDown", "NodeCrashed", "DiskFault", "ConfigStuck"];
/** The kinds whose buttons replace the next step. @type {Api.ProblemKind[]} */
const WITH_BUTTONS = ["ErrorsUp", "TargetsOut", "CanaryFailed", "CanaryWaits"];

/** @type {Partial<Record<Api.RolloutReason, string>>} */
const SYMPTOMS = {
  errors: "errors",
  client_errors: "client errors",
  redirects: "redirects",
  slow: "slow responses",
};

/** The title of each kind of problem. @type {Record<Api.ProblemKind, (subject: string, problem: Api.FoundProblem) => string>} */
const TITLES = {
  NoQuorum: (subject) => subject ? "The cluster has no quorum" : "A removed node is still running",
  NodeDown: (id) => `${nodeName(id)} is down`,
  NodeCrashed: (id) => `${nodeName(id)} has crashed`,
  DiskFault: (id) => `${nodeName(id)} can't store changes`,
  ConfigStuck: (path) => path ? `${path} must be corrected` : "A node serves an old config",
  FileBroken: (name) => `${name} has errors`,
  FilesDamaged: (path) => path ? `${path} has damaged files` : "Replaced files are damaged",
  FloatingIpDown: (name) => `Floating IP ${name} is at risk`,
  FloatingIpAtRisk: (name) => `Floating IP ${name} lacks a standby node`,
  NameUnresolved: (name) => `Lookups of targets fail: ${name}`,
  TargetsOut: (name) => `Upstream ${name} has unavailable targets`,
  TargetsHeld: (name) => `Upstream ${name} holds targets that have vanished`,
  ProviderDown: (issuer) => `Identity provider ${issuer} fails`,
  RegistryDown: (name) => `Registry ${name} fails`,
  ErrorsUp: (_, { impact, consumer, routes = [] }) =>
    `More ${SYMPTOMS[impact?.symptom ?? "errors"]}${consumer ? ` for consumer ${consumer}` : ""} on ${
      routes.length === 1 ? `route ${routes[0]}` : plural(routes.length, "route")
    }`,
  LimitRefuses: (policy) =>
    policy ? `Policy ${policy} refuses most requests` : "A node refuses most new connections",
  UnsafeTraffic: (reason) => `Routes refuse unsafe traffic: ${reason}`,
  RouteBypassed: (route) => `Route ${route} takes protected requests`,
  CanaryFailed: (route) => `The canary of ${route} has failed`,
  CanaryWaits: (route) => `The canary of ${route} does not advance`,
  LimitsCutOff: (id) => `${nodeName(id)} does not share its rate limits`,
  LimitKeysFull: () => "The table of rate limit keys is full",
  SinkBehind: (name) => `Sink ${name} is behind`,
  HandshakesFail: (name) => `TLS handshakes fail: certificate ${name}`,
  CertificateEnds: (name) =>
    name ? `Certificate ${name} needs renewal` : "A node can't renew its certificate",
  FewVoters: () => "The cluster tolerates no failure",
  BackupFailed: (node) => `The backup of ${node} has failed`,
  DiskFull: () => "A disk is almost full",
  DiskSlow: () => "A disk is slow",
  FewFiles: () => "The limit of open files is too low",
  ClockOff: (id) => `The clock of ${nodeName(id)} differs`,
  SettingsDiffer: (name) => `The setting ${name} differs between nodes`,
  Other: (_, { what }) => what.charAt(0).toUpperCase() + what.slice(1),
};

/** A team gets the problems of other owners without a subject, so only their texts are useful. @param {Api.FoundProblem} problem */
const kindOf = ({ problem, subject }) => ownTeam() && !subject ? "Other" : problem;

/** @param {Api.FoundProblem} problem */
export const titleOf = (problem) => TITLES[kindOf(problem)](problem.subject ?? "", problem);

/** The tone of the worst of some open problems. @param {Api.FoundProblem[]} open */
export const worstTone = (open) => open.some(({ severity }) => severity === "critical") ? "bad" : "warn";

/** @param {Api.FoundProblem} problem */
export const isOpen = (problem) => problem.ended_ms === undefined;

/** @param {Api.FoundProblem} problem @returns {import("./blocks.js").Tone} */
const toneOf = (problem) => !isOpen(problem) ? "plain" : problem.severity === "critical" ? "bad" : "warn";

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
 * True if a problem is about an object, or involves it.
 * @param {Api.FoundProblem} problem
 * @param {string} kind
 * @param {string} name
 */
export const isAbout = ({ about, involves = [] }, kind, name) =>
  [about, ...involves].some((one) => one?.type === "object" && one.kind === kind && one.name === name);

/** As "orders, cart, search and 33 other routes". @param {string[]} routes */
function routeLinks(routes) {
  const more = routes.length - NAMED_MAX;
  const q = routes.length <= LINKED_MAX ? `name=${routes}` : undefined;
  return [
    joined(routes.slice(0, NAMED_MAX).map((name) => named("route", name))),
    more > 0 && [" and ", h("a", { href: link({ page: "routes", q }) }, plural(more, "other route"))],
  ];
}

/** The line below the title: how much, since when, where, and why. @param {Api.FoundProblem} problem @param {Api.Event} [change] */
function figures(problem, change) {
  const { impact, consumer, routes = [], nodes, since_ms, revision, about, subject } = problem;
  const isOfRoute = about?.type === "object" && about.kind === "route";
  const cause = revision
    ? [
      "after ",
      revisionLink(revision),
      change && [` by ${change.author}`, change.message && ` “${change.message}”`],
    ]
    : problem.problem === "ErrorsUp" && !consumer && !isOfRoute && subject;
  const parts = [
    impact && [
      consumer && ["Requests of ", named("consumer", consumer), ": "],
      h("strong", {}, percent(isOpen(problem) ? impact.share : impact.peak)),
      ` ${SYMPTOMS[impact.symptom]}${isOpen(problem) ? "" : " at the peak"}, usually ${
        percent(impact.usual)
      }`,
    ],
    `${isOpen(problem) ? "since" : "began at"} ${time(since_ms / 1000)}`,
    routes.length > 0
      ? ["on ", routeLinks(routes)]
      : nodes.length > 0 && `seen by ${nodes.map(nodeName).join(", ")}`,
    cause,
  ];
  return joined(parts.filter((part) => part), " · ");
}

/** The node's own sentences, which open on request. @param {Api.FoundProblem} problem */
function details(problem) {
  const hasButtons = problem.revision || WITH_BUTTONS.includes(kindOf(problem));
  return h(
    "details",
    {},
    h("summary", {}, "Details"),
    h("p", {}, withCode(sentence(problem.what))),
    isOpen(problem) && h("p", {}, withCode(sentence(`Clients: ${problem.clients}`))),
    isOpen(problem) && !hasButtons && h("p", {}, withCode(`Next step: ${problem.next}`)),
  );
}

/** @param {Api.FoundProblem} problem @param {Api.Event[]} events @param {string} [route] */
function item(problem, events, route = problem.routes?.[0]) {
  const { revision, impact, consumer, subject, routes = [] } = problem;
  const kind = kindOf(problem);
  const event = revision ? events.find((event) => event.revision === revision) : undefined;
  const undo = event && undoOf(event, events)?.revision;
  /** @param {string} text @param {import("../state.js").Changes} changes */
  const button = (text, changes) => h("a", { class: "button", href: link(changes) }, text);
  const accept = () => Promise.all(routes.map(api.acceptTraffic));
  return h(
    "li",
    {
      class: toneOf(problem),
      "data-key": [problem.problem, subject || problem.nodes, isOpen(problem)].join(),
    },
    h(
      "div",
      {},
      h("p", { class: "what" }, problemBadge(problem), " ", titleOf(problem)),
      h("p", {}, figures(problem, event), undo && [" · undone by ", revisionLink(undo)]),
      details(problem),
    ),
    h(
      "div",
      { class: "actions" },
      kind === "TargetsOut" && button("Targets", { page: "upstreams", q: `upstream=${subject}` }),
      ["CertificateEnds", "HandshakesFail"].includes(kind) && subject &&
        h("a", { class: "button", href: address("certificate", subject) }, "Certificate"),
      kind.startsWith("Canary") && button("Canary", { page: "route", name: subject }),
      OF_CLUSTER.includes(kind) && button("Cluster", { page: "cluster" }),
      (impact || kind === "Other" && route) &&
        button("Example requests", { page: "requests", route, consumer }),
      kind === "ErrorsUp" && isOpen(problem) &&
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
