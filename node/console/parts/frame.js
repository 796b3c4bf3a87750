// What surrounds every page: the menu, the state of the cluster, the search and the time.

import * as api from "../api.js";
import { chosenTeam, known, link, nodeName, parameter } from "../state.js";
import { badge, copyable, icon, mayList, notice } from "./blocks.js";
import { h } from "./dom.js";
import { plural, sentence } from "./format.js";
import { worstTone } from "./problems.js";
import { rangeForm, rangeSelect } from "./range.js";
import { lastVerdict, openChange } from "./rollouts.js";

/** @import { Child } from "./dom.js" */

/** The page, title and icon of each entry, and for config the kind. @type {[string, string, Parameters<typeof icon>[0], string?][]} */
const MENU = [
  ["", "Overview", "overview"],
  ["routes", "Routes", "routes"],
  ["consumers", "Consumers", "consumers"],
  ["bill", "Bill", "bill"],
  ["upstreams", "Upstreams", "upstreams"],
  ["config", "Policies", "policies", "policy"],
  ["config", "Certificates", "certificates", "certificate"],
  ["config", "Config", "config", "group"],
  ["requests", "Requests", "bad"],
  ["switches", "Switches", "switches"],
  ["cluster", "Cluster", "cluster"],
  ["history", "History", "history"],
  ["explain", "Explain", "explain"],
];
/** @type {Record<string, string>} */
const PARENTS = {
  route: "routes",
  consumer: "consumers",
  node: "cluster",
  revision: "history",
  object: "config",
  request: "requests",
};

/** The entries of the menu that the user can open. */
export const menuEntries = () => MENU.filter(([, , , kind]) => !kind || mayList(kind));

export const openFinder = async () => (await import("./finder.js")).open();

export function brand() {
  const src = new URL("../icon.svg", import.meta.url);
  return h("span", { class: "brand" }, h("img", { src, alt: "", width: 24, height: 24 }), "Phalanx");
}

/**
 * @param {{failure: Child, content: Child, silent: number[], command?: string, docs?: string}} parts `silent` has the nodes
 * whose numbers are missing.
 */
export function frame({ failure, content, silent, command, docs = "docs/recipes/console.md" }) {
  const skip = () => document.getElementById("main")?.focus();
  return h(
    "div",
    { id: "console" },
    h(
      "header",
      {},
      h("button", { class: "skip", onclick: skip }, "Skip to the content"),
      brand(),
      clusterState(Boolean(failure)),
      tools(),
    ),
    menu(),
    h(
      "main",
      { id: "main", tabindex: -1 },
      failure,
      !known.offlineSince && notices(silent),
      rangeForm(),
      content,
      command &&
        h(
          "footer",
          {},
          h("span", { class: "quiet" }, "In a terminal"),
          copyable(command),
          h("span", { class: "quiet" }, `Documentation: ${docs}`),
        ),
    ),
  );
}

function menu() {
  const [page, kind] = [parameter("page"), parameter("kind") || "policy"];
  const parent = kind === "upstream" && page === "object" ? "upstreams" : PARENTS[page] ?? page;
  const entries = MENU.filter((entry) => entry[0] === parent);
  const current = entries.find((entry) => entry[3] === kind) ?? entries.at(-1);
  return h(
    "nav",
    { class: "menu", "aria-label": "Pages" },
    h(
      "div",
      {},
      menuEntries().map((entry) => {
        const [page, title, picture, kind] = entry;
        const attributes = {
          href: link({ page, kind, team: chosenTeam() }),
          "aria-current": entry === current && "page",
        };
        return h("a", attributes, icon(picture), title);
      }),
    ),
  );
}

/** @param {boolean} isUncertain */
function clusterState(isUncertain) {
  const { cluster, session, problems } = known;
  if (!cluster || known.offlineSince) return h("div", { class: "state" });
  const healthy = cluster.members.filter((member) => member.health === "healthy").length;
  const expected = cluster.members.filter((member) => member.health !== "stopped").length;
  const tone = !cluster.quorum ? "bad" : healthy < expected ? "warn" : "good";
  return h(
    "div",
    { class: "state" },
    session?.context && h("strong", {}, session.context),
    h(
      "a",
      { href: link({ page: "cluster" }) },
      badge(isUncertain ? "plain" : tone, `${healthy} of ${expected} nodes`),
    ),
    problems.length > 0 &&
      h("a", { href: link({ page: "" }) }, badge(worstTone(problems), plural(problems.length, "problem"))),
    h("span", { class: "quiet" }, `revision ${cluster.revision}`),
  );
}

function tools() {
  const { session } = known;
  const logOut = () => api.logOut().finally(() => location.reload());
  return h(
    "div",
    { class: "tools" },
    h(
      "button",
      { class: "find", onclick: openFinder, "aria-keyshortcuts": "Control+K" },
      icon("search"),
      "Search",
      h("kbd", { "aria-hidden": "true" }, "Ctrl K"),
    ),
    rangeSelect(),
    session &&
      h(
        "span",
        { class: "user" },
        session.name,
        " ",
        h("span", { class: "quiet" }, `(${session.role}${session.team ? `, team ${session.team}` : ""})`),
      ),
    session?.has_cookie && h("button", { onclick: logOut }, "Log out"),
  );
}

/** Says which data is old or missing, and why the config can't be changed. @param {number[]} silent */
function notices(silent) {
  const { cluster } = known;
  const names = silent.map(nodeName);
  return [
    cluster?.quorum === false &&
    notice(
      "bad",
      "No quorum: the config can't be changed, and may be newer on other nodes. Clients are served as before.",
    ),
    names.length > 0 &&
    notice(
      "warn",
      `No answer from ${names.join(", ")}: ${names.length > 1 ? "their" : "its"} requests are missing here.`,
    ),
    cluster?.freeze &&
    notice("warn", `${cluster.freeze.by} has frozen the config. ${sentence(cluster.freeze.reason)}`),
    lastVerdict(),
    openChange(),
  ];
}
