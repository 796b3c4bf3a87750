// The small pieces of which pages are made.

import { chosenTeam, known, link, mayCall, mayRead } from "../state.js";
import { h, svg } from "./dom.js";

/** @import { Child } from "./dom.js" */

/** @typedef {"good" | "warn" | "bad" | "plain"} Tone */

const ICONS = {
  overview: "M2 10h3.5l2.5-6 4 12 2.5-6H18",
  routes: "M2.5 10H7c3 0 2-5 5-5h5M7 10c3 0 2 5 5 5h5M15 3l2 2-2 2M15 13l2 2-2 2",
  consumers: "M13 6.5a3 3 0 1 1-6 0 3 3 0 0 1 6 0M4 17c0-3 2.5-4.5 6-4.5s6 1.5 6 4.5",
  bill: "M4.5 2.5h11v15h-11zM7.5 6.5h5M7.5 10h5M7.5 13.5h2",
  upstreams: "M3 3.5h14v5H3zM3 11.5h14v5H3zM6 6h.5M6 14h.5",
  policies: "M10 2.5l6 2.2v5c0 3.8-2.5 6.4-6 7.8-3.5-1.4-6-4-6-7.8v-5z",
  certificates: "M4.5 9h11v8h-11zM7 9V6a3 3 0 0 1 6 0v3M10 12v2",
  config: "M3 6h7M14 6h3M3 14h3M10 14h7M14 6a2 2 0 1 1-4 0 2 2 0 0 1 4 0M10 14a2 2 0 1 1-4 0 2 2 0 0 1 4 0",
  switches: "M17.5 10a7.5 7.5 0 1 1-15 0 7.5 7.5 0 0 1 15 0M4.7 4.7l10.6 10.6",
  cluster: "M10 2.5l6.5 3.75v7.5L10 17.5l-6.5-3.75v-7.5zM3.5 6.25L10 10l6.5-3.75M10 10v7.5",
  history: "M17.5 10a7.5 7.5 0 1 1-15 0 7.5 7.5 0 0 1 15 0M10 5.5V10l3 2",
  explain: "M17.5 10a7.5 7.5 0 1 1-15 0 7.5 7.5 0 0 1 15 0M8 8a2 2 0 1 1 3 1.7c-.7.4-1 .8-1 1.5M10 14v.1",
  search: "M14 8.5a5.5 5.5 0 1 1-11 0 5.5 5.5 0 0 1 11 0M12.5 12.5L17 17",
  good: "M4.5 10.5l3.5 3.5 7.5-8",
  bad: "M10 3l8 13.5H2zM10 8v4M10 14.2v.1",
  close: "M5 5l10 10M15 5L5 15",
};

/** @param {keyof typeof ICONS} name */
export function icon(name) {
  return svg(
    "svg",
    { class: "icon", viewBox: "0 0 20 20", "aria-hidden": "true" },
    svg("path", { d: ICONS[name] }),
  );
}

/**
 * The top of a page.
 * @param {Child} title
 * @param {Child} subtitle
 * @param {...Child} actions
 */
export function heading(title, subtitle, ...actions) {
  return h(
    "div",
    { class: "heading" },
    h("div", {}, h("h1", {}, title), h("p", { class: "quiet" }, subtitle)),
    h("div", { class: "actions" }, actions),
  );
}

/** @param {string} title @param {...Child} content */
export const card = (title, ...content) =>
  h("section", { class: "card" }, title && h("h2", {}, title), content);

/** A labelled field of a form. @param {string} label @param {Child} control @param {string} [hint] */
export function field(label, control, hint) {
  return h(
    "label",
    { class: "field" },
    h("span", {}, label),
    control,
    hint && h("small", { class: "quiet" }, hint),
  );
}

/** A state in words. The colour only repeats it. @param {Tone} tone @param {Child} text */
export const badge = (tone, text) => h("span", { class: `badge ${tone}` }, text);

/** A message above the content. @param {Tone} tone @param {...Child} content */
export function notice(tone, ...content) {
  return h(
    "div",
    { class: `notice ${tone}`, role: "status" },
    icon(tone === "good" ? "good" : "bad"),
    h("div", {}, content),
  );
}

/** A text for a terminal, with a button that copies it. @param {string} text */
export function copyable(text) {
  /** @param {Event} event */
  async function copy(event) {
    const button = /** @type {HTMLElement} */ (event.currentTarget);
    // If the browser refuses, the user can copy the selection.
    getSelection()?.selectAllChildren(button.previousElementSibling ?? button);
    button.textContent = await navigator.clipboard.writeText(text).then(() => "Copied", () => "Selected");
  }
  return h(
    "div",
    { class: "copyable" },
    h("code", {}, text),
    h("button", { type: "button", class: "small", onclick: copy }, "Copy"),
  );
}

/**
 * A button that begins a change. Viewers don't get it. The forms are loaded at the first click.
 * @param {string} label
 * @param {(forms: typeof import("./forms.js")) => unknown} begin
 * @param {string} style
 * @param {boolean} ignoresFreeze True if the change is also possible while the config is frozen.
 */
export function changeButton(label, begin, style = "", ignoresFreeze = false) {
  const { session, cluster } = known;
  const onclick = async () => begin(await import("./forms.js"));
  const disabled = Boolean(known.offlineSince) || !cluster?.quorum ||
    (Boolean(cluster.freeze) && !ignoresFreeze);
  return session?.role !== "viewer" &&
    h("button", { type: "button", class: style, disabled, onclick }, label);
}

/** False for a team, which can neither see nor change the blocks of addresses. */
export const mayBlock = () => mayCall("POST /v1/blocks/add");

/** A button that blocks a client's address, also during a freeze. @param {string} network */
export const blockButton = (network) =>
  mayBlock() && changeButton("Block", (forms) => forms.addBlock(network), "small", true);

/**
 * Links to the parts of a page, if the user has several.
 * @param {string} page
 * @param {Record<string, string>} titles
 * @param {string} chosen
 * @param {(kind: string) => boolean} isShown
 */
export function tabs(page, titles, chosen, isShown) {
  const shown = Object.entries(titles).filter(([kind]) => isShown(kind));
  return shown.length > 1 && h(
    "nav",
    { class: "tabs", "aria-label": "Parts of this page" },
    shown.map(([kind, title]) =>
      h(
        "a",
        { href: link({ page, kind, team: chosenTeam() }), "aria-current": kind === chosen && "page" },
        title,
      )
    ),
  );
}

/** The kinds of objects in documents, with their plurals. @type {Record<string, Exclude<keyof import("../types.d.ts").Specs, "keys"> | undefined>} */
export const PLURALS = {
  route: "routes",
  consumer: "consumers",
  upstream: "upstreams",
  policy: "policies",
  group: "groups",
  tcp_route: "tcp_routes",
  sink: "sinks",
  requirement: "requirements",
  floating_ip: "floating_ips",
  registry: "registries",
  team: "teams",
  site: "sites",
  schema: "schemas",
  rule_set: "rule_sets",
  address_list: "address_lists",
};

/** The path of the objects of a kind, below /v1/. @param {string} kind */
export const pathOf = (kind) =>
  PLURALS[kind] ?? /** @type {keyof import("../types.d.ts").Specs} */ (`${kind}s`);

/** False if the user's team can't list the objects of a kind. @param {string} kind */
export const mayList = (kind) => mayCall(`GET /v1/${pathOf(kind)}`);

/** False if the user's team can't write the objects of a kind. @param {string} kind */
export const mayWrite = (kind) => mayCall(`PUT /v1/${pathOf(kind)}/{name}`);

/** The kinds with a list whose objects a team can own. */
export const TEAM_KINDS = [
  "route",
  "consumer",
  "upstream",
  "policy",
  "group",
  "secret",
  "schema",
  "site",
  "address_list",
];

/** The kinds whose objects have files. */
export const FILE_KINDS = ["site", "schema", "rule_set", "address_list"];

/** The kinds whose page has the name of the kind. */
const OWN_PAGES = ["route", "consumer", "node"];

/** The address of the page of an object or a node. @param {string} kind @param {string} name */
export function address(kind, name) {
  if (kind === "certificate") return link({ page: "config", kind, q: `name=${name}` });
  return OWN_PAGES.includes(kind) ? link({ page: kind, name }) : link({ page: "object", kind, name });
}

/** The name of an object as a link. Traffic also has rows that stand for no object. @param {string} kind @param {string} name */
export function named(kind, name) {
  if (name === "(none)") return h("span", { class: "quiet" }, kind === "route" ? "no route" : "anonymous");
  const hasPage = PLURALS[kind] || OWN_PAGES.includes(kind);
  const isReadable = TEAM_KINDS.includes(kind) ? mayRead(name) : mayList(kind);
  return name.startsWith("(") || !hasPage || !isReadable ? name : h("a", { href: address(kind, name) }, name);
}

/** @param {number} revision @param {string} text */
export const revisionLink = (revision, text = `revision ${revision}`) =>
  h("a", { href: link({ page: "revision", revision }) }, text);

/**
 * A link to the recent failed requests that fit a filter.
 * @param {import("../state.js").Changes} filter
 * @param {Child} text
 */
export const examplesLink = (filter, text) =>
  h("a", { href: link({ page: "requests", ...filter }), title: "Show example requests" }, text);

/** Points to the failed requests that a filter by consumer can't find. */
export const withoutConsumerRemark = () =>
  h(
    "p",
    { class: "remark" },
    "A request has no consumer if its key is deleted or wrong, or if it is refused before the key is checked. See the ",
    examplesLink({ consumer: "(none)" }, "refusals without a consumer"),
    ".",
  );

/** Puts a separator between the items. @param {Child[]} items */
export const joined = (items, separator = ", ") => items.map((item, at) => [at > 0 && separator, item]);

/** Shows the parts of a text that are in backticks as code, and keeps "100 %" on one line. @param {string} text */
export const withCode = (text) =>
  text.split("`").map((part, at) => at % 2 ? h("code", {}, part) : part.replaceAll(" %", "\u00a0%"));

/** The meaning and the next step of each of these reasons. @param {(string | undefined)[]} reasons */
export const legend = (reasons) =>
  (known.reasons ?? []).filter(({ reason }) => reasons.includes(reason)).map(({ reason, meaning, next }) =>
    h("p", { class: "remark" }, h("strong", {}, reason), withCode(`: ${meaning} Next: ${next}`))
  );

/** A bar for a share from 0 to 1. @param {number} part @param {Tone} tone */
export function meter(part, tone = "plain") {
  return svg(
    "svg",
    { class: `meter ${tone}`, "aria-hidden": "true" },
    svg("rect", { width: `${(Math.min(part, 1) * 100).toFixed(1)}%`, height: "100%", rx: 2 }),
  );
}
