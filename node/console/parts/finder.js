// The dialog of Ctrl-K: finds pages, objects and nodes, and what people paste: URLs, request ids and keys.

import * as api from "../api.js";
import { coalesce, go, known, link, mayCall, mayRead, nodeName } from "../state.js";
import { address, icon } from "./blocks.js";
import { h, update } from "./dom.js";
import { menuEntries } from "./frame.js";
import { hosts, paths } from "./objects.js";

/** @typedef {{kind: string, name: string, detail?: string, href: string}} Result */

/** The form of the ids that nodes give to requests. Trusted proxies can set other ids. */
const REQUEST_ID = /^[0-9a-f]{16}-[0-9a-f]+$/;
/** The prefix of the API keys that the gateway issues. */
const KEY_PREFIX = "gw_live_";

/** @param {string} text @returns {Promise<Result[]>} */
async function find(text) {
  const pages = menuEntries().filter(([, title]) => title.toLowerCase().includes(text.toLowerCase()))
    .map(([page, name, , kind]) => ({ kind: "page", name, href: link({ page, kind }) }));
  if (!text) return pages;
  // A credential must not get into a URL.
  if (text.startsWith(KEY_PREFIX)) return findKeys([`hint=${text.slice(-4)}`]);
  if (REQUEST_ID.test(text)) return [requestResult(text)];
  const isWord = /^[^\s/]{4,}$/.test(text);
  const found = await Promise.all([
    findUrl(text),
    findObjects(text),
    isWord ? findKeys([`name:${text}`, `hint=${text.slice(-4)}`]) : [],
    isWord ? findRequest(text) : [],
  ]);
  const nodes = (known.cluster?.members ?? [])
    .filter(({ name, address }) => `${name} ${address}`.toLowerCase().includes(text.toLowerCase()))
    .map(({ id, name, address: detail }) => ({
      kind: "node",
      name,
      detail,
      href: address("node", nodeName(id)),
    }));
  const isLast = (/** @type {Result} */ { kind }) => Number(kind === "explain");
  const all = [...found.flat(), ...nodes, ...pages].sort((one, other) => isLast(one) - isLast(other));
  return all.filter((one, at) =>
    all.findIndex(({ kind, name }) => kind === one.kind && name === one.name) === at
  );
}

/** @param {string} id @returns {Result} */
const requestResult = (id) => ({ kind: "request", name: id, href: link({ page: "request", name: id }) });

/** Finds a request whose id a proxy, a client or a target has set. @param {string} id */
async function findRequest(id) {
  if (id.length < 8 || id.length > 128) return [];
  return (await api.failedRequests({ id, limit: 1 })).items.map(() => requestResult(id));
}

/** Keys are on the pages of their consumers. @param {string[]} filters @returns {Promise<Result[]>} */
async function findKeys(filters) {
  const lists = await Promise.all(filters.map((q) => api.list("keys", { q, limit: 4 })));
  return lists.flatMap((list) => list.items).map(({ name, spec }) => ({
    kind: "key",
    name,
    detail: `…${spec.hint} of ${spec.consumer}`,
    href: address("consumer", spec.consumer),
  }));
}

/** Asks the router which route takes a URL. The scheme may be missing. @param {string} text @returns {Promise<Result[]>} */
async function findUrl(text) {
  if (!/^(https?:\/\/\w|[\w.-]+(:\d+)?\/)\S*$/.test(text)) return [];
  const url = /^https?:\/\//.test(text) ? text : `https://${text}`;
  if (!URL.canParse(url)) return [];
  const { route, status } = await api.explain({ method: "GET", url, headers: [] }).catch((error) => error);
  // The URL belongs to another owner.
  if (status === 403) return [];
  return [
    ...(route && mayRead(route)
      ? [{ kind: "route", name: route, detail: "matches this URL", href: address("route", route) }]
      : []),
    { kind: "explain", name: url, href: link({ page: "explain", url }) },
  ];
}

/** @param {string} text @returns {Promise<Result[]>} */
async function findObjects(text) {
  // A URL becomes two words: its host and its path.
  const q = text.replace(/^https?:\/\//, "").replace(/(\/\S*?)[?#]\S*$/, "$1")
    .replace(/^([^\s/:=]+)(:\d+)?\//, "$1 /");
  /** @type {(keyof import("../types.d.ts").Specs)[]} */
  const kinds = ["consumers", "upstreams", "sites", "policies", "groups", "tcp_routes", "certificates"];
  const [routes, ...others] = await Promise.all([
    api.list("routes", { q, limit: 8 }),
    ...kinds.filter((kind) => mayCall(`GET /v1/${kind}`)).map((kind) => api.list(kind, { q, limit: 4 })),
  ]);
  const result = (/** @type {{kind: string, name: string}} */ { kind, name }) => ({
    kind,
    name,
    href: address(kind, name),
  });
  return [
    ...routes.items.map((item) => ({
      ...result(item),
      detail: `${hosts(item.spec).join(", ")} ${paths(item.spec).join(", ")}`,
    })),
    ...others.flatMap((list) => list.items.map(result)),
  ];
}

export function open() {
  if (document.querySelector("dialog[open]")) return;
  /** @type {Result[]} */
  let results = [];
  let [chosen, status, searching] = [0, "", Promise.resolve()];
  const search = coalesce(showResults);
  const input = h("input", {
    role: "combobox",
    "aria-label": "Search",
    "aria-controls": "results",
    "aria-expanded": "true",
    spellcheck: "false",
    placeholder: "Name, URL, path, request id or key",
    oninput: () => searching = search(),
    onkeydown: press,
  });
  const list = h("div");
  const dialog = h(
    "dialog",
    {
      class: "finder",
      "aria-label": "Search",
      closedby: "any",
      onclose: () => dialog.remove(),
    },
    h("label", {}, icon("search"), input),
    list,
  );

  async function showResults() {
    const text = input.value.trim();
    const found = await find(text).catch((/** @type {Error} */ error) => error);
    if (text !== input.value.trim()) return;
    [results, chosen] = [found instanceof Error ? [] : found, 0];
    status = found instanceof Error ? found.message : found.length ? "" : "Nothing was found.";
    draw();
  }

  function draw() {
    const option = (/** @type {Result} */ { kind, name, detail }, /** @type {number} */ at) =>
      h(
        "li",
        {
          role: "option",
          id: `result-${at}`,
          "aria-selected": String(at === chosen),
          onclick: () => choose(at),
        },
        h("span", {}, name),
        h("code", { class: "quiet" }, detail),
        h("span", { class: "quiet" }, kind),
      );
    update(
      list,
      h(
        "div",
        {},
        h("ul", { id: "results", role: "listbox", "aria-label": "Results" }, results.map(option)),
        h("p", { class: "empty", role: "status" }, status),
      ),
    );
    input.setAttribute("aria-activedescendant", results.length ? `result-${chosen}` : "");
    list.querySelector("[aria-selected=true]")?.scrollIntoView({ block: "nearest" });
  }

  /** @param {number} at */
  function choose(at) {
    if (!results[at]) return;
    dialog.close();
    go(results[at].href);
  }

  /** @param {KeyboardEvent} event */
  function press(event) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step && results.length) {
      event.preventDefault();
      chosen = (chosen + step + results.length) % results.length;
      draw();
    }
    if (event.key !== "Enter") return;
    // Otherwise Enter also presses the button that gets the focus back.
    event.preventDefault();
    // Enter may be faster than the answer to the last letter.
    searching.then(() => choose(chosen));
  }

  document.body.append(dialog);
  dialog.showModal();
  searching = search();
}
