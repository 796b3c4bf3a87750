// Loads the page that the URL names, and refreshes it while it is visible.

import * as api from "./api.js";
import { notice } from "./parts/blocks.js";
import { h, update } from "./parts/dom.js";
import { sentence, time } from "./parts/format.js";
import { frame, openFinder } from "./parts/frame.js";
import { isOpen } from "./parts/problems.js";
import { loadRollouts } from "./parts/rollouts.js";
import { chosenTeam, coalesce, events, go, known, parameter } from "./state.js";

/** @import { Child } from "./parts/dom.js" */

/**
 * A module in pages/. `load` asks the admin API, and returns a function that draws the answers. `command` is
 * the command of gwctl that prints the same. `docs` is the file that explains the page, if not the default.
 * @typedef {{title: () => string, command: () => string, docs?: string, load: () => Promise<() => Child[]>}} Page
 */

/** @type {Map<string, () => Promise<Page>>} */
const PAGES = new Map(Object.entries({
  "": () => import("./pages/overview.js"),
  routes: () => import("./pages/routes.js"),
  route: () => import("./pages/route.js"),
  consumers: () => import("./pages/consumers.js"),
  consumer: () => import("./pages/consumer.js"),
  bill: () => import("./pages/bill.js"),
  requests: () => import("./pages/requests.js"),
  request: () => import("./pages/request.js"),
  upstreams: () => import("./pages/upstreams.js"),
  config: () => import("./pages/config.js"),
  object: () => import("./pages/object.js"),
  switches: () => import("./pages/switches.js"),
  cluster: () => import("./pages/cluster.js"),
  node: () => import("./pages/node.js"),
  history: () => import("./pages/history.js"),
  revision: () => import("./pages/revision.js"),
  explain: () => import("./pages/explain.js"),
}));
const REFRESH_MS = 5000;

/** @type {{subject?: string, page?: Page, view?: () => Child[], loadedAt?: number, problem?: string, silent?: number[]}} */
let shown = {};
/** The number of the newest load. The results of older ones are dropped. */
let newest = 0;
let timer = 0;
let clusterLoadedAt = 0;
/** Why single sign-on has failed. */
let loginFailure = "";
let hasSessionExpired = false;

const root = () => /** @type {HTMLElement} */ (document.getElementById("console"));

/** What the page is about. Filter, order and time change the same page in place. */
const subject = () => ["page", "kind", "name", "revision"].map(parameter).join("/");

async function loadPage() {
  const module = PAGES.get(parameter("page"));
  if (!module) throw new Error("The console has no such page.");
  const page = await module().catch(() => {
    throw new Error("A part of the console can't be loaded. Reload the page.");
  });
  return { page, view: await page.load() };
}

/** No page waits for this, because a silent node delays the answer. */
async function loadProblems() {
  const report = await api.problems().catch(() => undefined);
  known.problems = report?.problems.filter(isOpen) ?? known.problems;
  draw();
}

async function loadTeams() {
  const teams = await api.list("teams", { limit: 500 });
  known.teams = new Map(teams.items.map((team) => [team.name, team]));
}

async function loadCluster() {
  // Each key in a filter loads the page, but says nothing new about the cluster.
  if (document.activeElement?.matches("input") && Date.now() - clusterLoadedAt < REFRESH_MS) return;
  loadProblems();
  const [cluster] = await Promise.all([api.cluster(), loadRollouts(), loadTeams()]).catch((error) => {
    // gwctl and proxies respond with 502 if they reach no node.
    const isOffline = error instanceof api.Failure && [0, 502].includes(error.status);
    known.offlineSince = isOffline ? known.offlineSince ?? Date.now() / 1000 : undefined;
    throw error;
  });
  Object.assign(known, { cluster, offlineSince: undefined });
  clusterLoadedAt = Date.now();
  known.reasons ??= (await api.reasons()).items;
}

async function load() {
  const [number, wanted] = [++newest, subject()];
  clearTimeout(timer);
  api.silentNodes.clear();
  // The old page stays until the new one is there, so that nothing flashes.
  root().querySelector("main")?.setAttribute("aria-busy", String(wanted !== shown.subject));
  let next;
  try {
    known.session ??= await api.session();
    if (!known.session) return await showLogin(loginFailure);
    // The modules still have the answers and the input of the last user.
    if (hasSessionExpired) return location.reload();
    const cluster = loadCluster();
    // The page can only filter by a known team.
    if (parameter("team") && !chosenTeam()) await cluster;
    // The head of the page is also up to date if the page itself fails.
    const [page] = await Promise.allSettled([loadPage(), cluster]);
    await cluster;
    if (page.status === "rejected") throw page.reason;
    next = { ...page.value, loadedAt: Date.now(), silent: [...api.silentNodes] };
  } catch (error) {
    const status = error instanceof api.Failure ? error.status : 0;
    if (status === 401 && known.session?.has_cookie) {
      hasSessionExpired = true;
      return await showLogin("The session has expired.");
    }
    const isStillThere = wanted === shown.subject && status !== 404;
    next = { ...(isStillThere ? shown : {}), problem: error instanceof Error ? error.message : `${error}` };
  }
  if (number !== newest) return;
  const hasMoved = shown.subject !== undefined && shown.subject !== wanted;
  shown = { ...next, subject: wanted };
  draw();
  if (hasMoved) {
    scrollTo(0, 0);
    if (!document.querySelector("dialog[open]")) {
      document.getElementById("main")?.focus({ preventScroll: true });
    }
  }
  timer = setTimeout(() => document.hidden || load(), REFRESH_MS);
}

/** @param {string} [reason] */
async function showLogin(reason) {
  const { addProviders, login } = await import("./pages/login.js");
  known.session = undefined;
  shown = {};
  document.title = "Log in – Phalanx";
  document.querySelectorAll("dialog").forEach((dialog) => dialog.close());
  update(root(), h("div", { id: "console", class: "alone" }, login(reason)));
  /** @type {HTMLElement} */ (root().querySelector("[name=token]")).focus();
  await addProviders(reason);
}

function draw() {
  const { page, view, problem, loadedAt, silent = [] } = shown;
  if (shown.subject !== subject()) return;
  const title = page?.title() ?? "Not available";
  document.title = `${title} – Phalanx`;
  const age = loadedAt ? `These statistics are from ${time(loadedAt / 1000)}. ` : "";
  const style = known.offlineSince ? "page stale" : "page";
  const content = h("div", { class: style, "data-key": shown.subject }, view?.() ?? h("h1", {}, title));
  const failure = known.offlineSince
    ? notice("bad", `No node has responded since ${time(known.offlineSince)}.`)
    : problem && notice("bad", age, sentence(problem));
  update(root(), frame({ failure, content, silent, command: page?.command(), docs: page?.docs }));
}

// An identity provider has sent the browser back.
if (parameter("code") || parameter("error")) {
  const { finishLogin } = await import("./parts/sso.js");
  await finishLogin().catch((error) => loginFailure = sentence(error.message));
}

document.addEventListener("click", (event) => {
  const address = event.target instanceof Element ? event.target.closest("a")?.getAttribute("href") : "";
  if (!address?.startsWith("?") || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  go(address);
});
document.addEventListener("keydown", (event) => {
  if ((event.ctrlKey || event.metaKey) && event.key === "k" && known.session) {
    event.preventDefault();
    openFinder();
  }
});
document.addEventListener("visibilitychange", () => document.hidden || load());
addEventListener("popstate", load);
events.addEventListener("load", load);
events.addEventListener("query", coalesce(load));
events.addEventListener("draw", draw);
load();
