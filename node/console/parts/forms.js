// The changes that the console can make.

import * as api from "../api.js";
import { chosenTeam, known, link, mayRead, ownTeam } from "../state.js";
import { address, field, pathOf, withCode } from "./blocks.js";
import { checkbox, input, propose, select, textOf, wordsOf } from "./change.js";
import { h } from "./dom.js";
import { gwctl, plural } from "./format.js";
import { summary } from "./objects.js";
import { checkIsNew, effects, planDocument } from "./plans.js";

export { showFailure } from "./change.js";
export { editYaml } from "./editor.js";
export { addException, finishCanary, purge, renew, steerCanary } from "./operations.js";
export { addBlock, deleteBlock, startMaintenance, stopMaintenance } from "./switches.js";
import { belongsToController, showsOwners, teamOf } from "./owners.js";

/** @import * as Api from "../types.d.ts" */

/** The most names that a form offers. */
const CHOICES_MAX = 100;

/** The kind as gwctl writes it. @param {string} kind */
const noun = (kind) => kind.replace("_", "-");

/** The list, unless it is empty. @param {string[]} list */
const orNothing = (list) => list.length ? list : undefined;

/** @param {string | undefined} name @param {string} placeholder */
function nameField(name, placeholder) {
  const team = chosenTeam();
  return !name &&
    field(
      "Name",
      input("name", { placeholder, value: team && `${team}.`, required: true }),
      "Lower-case letters and digits, with - _ . between them",
    );
}

/**
 * The first objects of a kind. Without them, a form is still useful.
 * @template {keyof Api.Specs} Kind
 * @param {Kind} kind
 * @param {api.Query} query
 */
const itemsOf = (kind, query) =>
  api.list(kind, { limit: CHOICES_MAX, ...query }).then((list) => list.items, () => []);

/**
 * The first objects of a team, or of the platform.
 * @template {keyof Api.Specs} Kind
 * @param {Kind} kind
 * @param {string | undefined} team
 */
async function ownItems(kind, team, q = "") {
  if (team || !showsOwners()) return itemsOf(kind, { q, team });
  // The admin API has no filter for the platform.
  const all = await itemsOf(kind, { q, limit: 10_000 });
  return all.filter((item) => !item.team && !belongsToController(item.name)).slice(0, CHOICES_MAX);
}

/**
 * The first objects that a route of a team, or of the platform, may name. Of the platform's objects, a team
 * knows only the names.
 * @template {"policies" | "upstreams"} Kind
 * @param {Kind} kind
 * @param {string | undefined} team
 * @returns {Promise<{name: string, spec?: Api.Specs[Kind]}[]>}
 */
async function usableItems(kind, team) {
  const uses = known.teams.get(team ?? "")?.spec.uses?.[kind]?.slice(0, CHOICES_MAX) ?? [];
  const lists = await Promise.all([
    ownItems(kind, team),
    uses.some(mayRead) ? itemsOf(kind, { q: `name=${uses}` }) : uses.map((name) => ({ name })),
  ]);
  return lists.flat();
}

/**
 * @param {string} legend
 * @param {string} name
 * @param {string[]} offered
 * @param {string[]} chosen
 * @param {(value: string) => string | undefined} [describe]
 */
function choices(legend, name, offered, chosen = [], describe) {
  const box = (/** @type {string} */ value) =>
    checkbox([value, " ", h("small", { class: "quiet" }, describe?.(value))], {
      name,
      value,
      checked: chosen.includes(value),
    });
  const all = [...new Set([...chosen, ...offered])];
  return all.length > 0 &&
    h("fieldset", { class: describe && "long" }, h("legend", {}, legend), all.map(box));
}

/** @param {Record<string, string> | undefined} labels @param {string} placeholder */
function labelField(labels, placeholder) {
  const lines = Object.entries(labels ?? {}).map((label) => label.join("="));
  const rows = Math.max(2, lines.length);
  const area = h("textarea", { name: "labels", rows, placeholder, spellcheck: "false" }, lines.join("\n"));
  return field("Labels", area, "One NAME=VALUE in each line");
}

/**
 * Parses the text of `labelField`. `label` and `remove` are the options with which gwctl makes the same change.
 * @param {string} text
 * @param {Record<string, string>} old
 */
export function parseLabels(text, old = {}) {
  const pairs = text.split("\n").filter((line) => line.trim()).map((line) => {
    const at = line.indexOf("=");
    if (at < 0) throw new Error(`The label ${line.trim()} has no value. Write it as NAME=VALUE.`);
    return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
  });
  const labels = Object.fromEntries(pairs);
  return {
    labels: pairs.length ? labels : undefined,
    label: pairs.filter(([name, value]) => old[name] !== value).map((pair) => pair.join("=")),
    remove: Object.keys(old).filter((name) => !Object.hasOwn(labels, name)).map((name) => `labels.${name}`),
  };
}

/** The fields that give a route a new policy for API keys, and a new rate limit. @param {boolean} hasKeys */
function shortcuts(hasKeys) {
  const by = select("by", [["address", "client address"], ["consumer", "consumer"], ["route", "route"]]);
  const follow = (/** @type {boolean} */ needsKey) => by.value = needsKey ? "consumer" : "address";
  follow(hasKeys);
  const allow = field("Allow", input("allow", { placeholder: "groups whose keys to accept, or all" }));
  allow.hidden = true;
  const oninput = (/** @type {Event} */ event) => {
    const needsKey = /** @type {HTMLInputElement} */ (event.target).checked;
    allow.hidden = !needsKey;
    follow(needsKey);
  };
  return [
    !hasKeys && checkbox("Require an API key", { name: "key", oninput }),
    !hasKeys && allow,
    h(
      "div",
      { class: "row" },
      field("Limit to", input("requests", { type: "number", min: 1, placeholder: "no new limit" })),
      field(
        "requests per",
        select("per", [["1s", "second"], ["1m", "minute"], ["1h", "hour"], ["1d", "day"]]),
      ),
      field("for each", by),
    ),
  ];
}

/** The policies that `shortcuts` add to a route, with their commands. @param {string} route @param {FormData} data @param {boolean} hasKeys */
function newPolicies(route, data, hasKeys) {
  const [requests, per, by] = [Number(textOf(data, "requests")), textOf(data, "per"), textOf(data, "by")];
  const groups = wordsOf(data, "allow");
  const isAll = groups.join() === "all";
  const keys = {
    name: `${route}-keys`,
    spec: { type: "api-key", ...(groups.length > 0 && { allow: isAll ? "all" : { groups } }) },
    set: groups.length > 0 ? [isAll ? "allow=all" : `allow.groups=${groups.join()}`] : [],
  };
  const limit = {
    name: `${route}-limit`,
    spec: { type: "rate-limit", by, limit: { requests, per } },
    set: [`by=${by}`, `limit.requests=${requests}`, `limit.per=${per}`],
  };
  return [...(data.has("key") && !hasKeys ? [keys] : []), ...(requests ? [limit] : [])].map((
    { name, spec, set },
  ) => ({
    name,
    spec,
    command: gwctl(["policy", "add", name], { type: spec.type, set }),
  }));
}

/** Says where a consumer sends its API key. @param {string} consumer */
async function keyAdvice(consumer) {
  const policies = await ownItems("policies", teamOf(consumer), "type=api-key");
  const byPlace = Map.groupBy(policies, ({ spec }) => {
    if (spec.in === "bearer") return "the header `Authorization: Bearer KEY`";
    const [[kind, name]] = Object.entries(spec.in ?? { header: "x-api-key" });
    if (kind === "subprotocol") return "the header `Sec-WebSocket-Protocol`";
    return kind === "header" ? `the header \`${name}: KEY\`` : `the ${kind} \`${name}=KEY\``;
  });
  return [...byPlace].map(([place, [first, ...others]]) =>
    h(
      "p",
      {},
      `For the policy ${first.name}`,
      others.length > 0 && ` and ${plural(others.length, "other")}`,
      ", clients send ",
      withCode(place),
      ".",
    )
  );
}

/**
 * Turns URLs into an upstream, as `gwctl route add --to` does.
 * @param {string[]} texts
 * @param {boolean} [routeSetsHost]
 */
export function upstreamOf(texts, routeSetsHost) {
  const urls = texts.map((text) => {
    const url = URL.parse(text);
    if (url && /^https?:$/.test(url.protocol) && url.href === `${url.origin}/`) return url;
    throw new Error(`${text} is not the URL of a server. Write it without a path, as http://10.0.1.11:8080`);
  });
  const hasTls = urls[0].protocol === "https:";
  if (urls.some((url) => url.protocol !== urls[0].protocol)) {
    throw new Error("All servers must use http, or all https.");
  }
  const targets = urls.map((url) => ({ address: `${url.hostname}:${url.port || (hasTls ? 443 : 80)}` }));

  // Hosted APIs and CDNs can't route a request with the client's Host.
  const isAddress = /^(\[.*|[\d.]+)$/.test(urls[0].hostname);
  const setsHost = hasTls && urls.length === 1 && !isAddress && !routeSetsHost;
  const host = urls[0].host.replace(/\.(:\d+)?$/, "$1");
  const upstream = { targets, tls: hasTls ? {} : undefined };
  return setsHost ? { ...upstream, headers: { host } } : upstream;
}

/** Adds a route, or changes the most common fields of one. Other fields stay. @param {Api.Item<Api.Route>} [item] */
export async function editRoute(item) {
  const old = item?.spec ?? {};
  const team = item ? item.team : chosenTeam();
  const [first, own, upstreams, ownSites] = await Promise.all([
    usableItems("policies", team),
    old.policies ? itemsOf("policies", { q: `name=${old.policies}` }) : [],
    usableItems("upstreams", team),
    !item || old.site ? ownItems("sites", team) : [],
  ]);
  // The first choice is the default.
  const sites = [...new Set([old.site ?? "", ...ownSites.map(({ name }) => name)])];
  const offersSites = sites.some((name) => name);
  const policies = new Map([...own, ...first].map(({ name, spec }) => [name, spec]));
  const hasKeys = (/** @type {string[]} */ names) =>
    names.some((name) => policies.get(name)?.type === "api-key");
  const describe = (/** @type {string} */ name) => {
    const spec = policies.get(name);
    return spec && [spec.type, summary(spec, 50)].filter((part) => part).join(" · ");
  };
  const [match = {}, ...otherMatches] = old.match ?? [];
  const hasPrefix = otherMatches.length === 0 && (!match.path || "prefix" in match.path);
  const owns = known.teams.get(team ?? "")?.spec.owns ?? [];
  const fields = [
    nameField(item?.name, "orders"),
    owns.length > 0 && h("p", { class: "quiet" }, `Team ${team} owns ${owns.join(", ")}`),
    h(
      "div",
      { class: "row" },
      field(
        "Hosts",
        input("hosts", { value: old.hosts?.join(" "), placeholder: "api.example" }),
        "Leave this empty for all hosts",
      ),
      hasPrefix &&
        field(
          "Path prefix",
          input("path", { value: match.path?.prefix, placeholder: "/orders" }),
          "/orders also matches /orders/7",
        ),
    ),
    (!item || old.upstream) &&
    field(
      "Forward to",
      input("to", {
        value: old.upstream,
        placeholder: "http://10.0.1.11:8080",
        list: "upstreams",
        required: !offersSites,
      }),
      "The URLs of servers, or the name of an upstream",
    ),
    offersSites && field("Serve a site", select("site", sites.map((name) => [name, name || "none"]))),
    h("datalist", { id: "upstreams" }, upstreams.map(({ name }) => h("option", { value: name }))),
    shortcuts(hasKeys(old.policies ?? [])),
    choices("Existing policies", "policy", [...policies.keys()], old.policies, describe),
    labelField(old.labels, "team=shop"),
  ];
  propose(item ? `Edit route ${item.name}` : "Add a route", fields, async (data) => {
    const [name, hosts, path, to] = [
      item?.name ?? textOf(data, "name"),
      wordsOf(data, "hosts"),
      textOf(data, "path"),
      wordsOf(data, "to"),
    ];
    const [policy, hasUrls] = [data.getAll("policy").map(String), to.length > 1 || to.join().includes(":")];
    const site = textOf(data, "site") || undefined;
    if (!item && Boolean(site) === (to.length > 0)) {
      throw new Error("Either say where the route forwards to, or choose a site.");
    }
    if (!item) await checkIsNew("routes", name);
    if (hasUrls) {
      await checkIsNew("upstreams", name, "Forward to it by its name, or edit it on the page Upstreams.");
    }
    const added = newPolicies(name, data, hasKeys(policy));
    for (const { name } of added) {
      await checkIsNew("policies", name, "Choose it in the list, or edit it on the page Config.");
      policy.push(name);
    }
    const prefix = path || (match.path && "/");
    const { labels, label, remove } = parseLabels(textOf(data, "labels"), old.labels);
    const route = {
      ...old,
      labels,
      hosts: orNothing(hosts),
      match: hasPrefix && prefix ? [{ ...match, path: { prefix } }] : old.match,
      policies: orNothing(policy),
      upstream: hasUrls ? name : to[0],
      site,
    };
    const document = {
      version: 1,
      routes: { [name]: route },
      policies: Object.fromEntries(added.map(({ name, spec }) => [name, spec])),
      upstreams: hasUrls ? { [name]: upstreamOf(to, Boolean(old.request?.host)) } : {},
    };
    if (old.hosts && !route.hosts) remove.push("hosts");
    if (old.policies && !route.policies) remove.push("policies");
    const options = {
      host: hosts,
      path: hasPrefix ? prefix : "",
      [hasUrls ? "to" : "upstream"]: to,
      site,
      policy,
      label,
      remove,
    };
    const plan = await planDocument(
      JSON.stringify(document),
      [...added.map((one) => one.command), gwctl(["route", item ? "set" : "add", name], options)],
      item,
      teamOf(name),
    );
    return { ...plan, next: item ? undefined : address("route", name) };
  });
}

/**
 * Blocks a consumer, or ends its block. A document can do neither.
 * @param {Api.Item<Api.Consumer>} item
 * @param {Api.Consumer} after
 * @param {string} command
 * @returns {import("./change.js").Plan}
 */
function planBlock({ name, spec, changed }, after, command) {
  return {
    steps: [{ verb: "update", kind: "consumer", name, before: spec, after }],
    base: changed,
    command,
    make: (options) => api.put("consumers", name, after, options),
  };
}

/** Adds a consumer, or changes one. @param {Api.Item<Api.Consumer>} [item] */
export async function editConsumer(item) {
  const old = item?.spec ?? {};
  const groups = await ownItems("groups", item ? item.team : chosenTeam());
  const fields = [
    nameField(item?.name, "acme"),
    choices("Groups", "group", groups.map((group) => group.name), old.groups),
    labelField(old.labels, "customer=C-4711"),
    item && checkbox("Refuse all requests of this consumer", { name: "disabled", checked: old.disabled }),
  ];
  propose(item ? `Edit consumer ${item.name}` : "Add a consumer", fields, async (data) => {
    const [name, group, disabled] = [
      item?.name ?? textOf(data, "name"),
      data.getAll("group").map(String),
      data.has("disabled"),
    ];
    if (!item) await checkIsNew("consumers", name);
    const { labels, label, remove } = parseLabels(textOf(data, "labels"), old.labels);
    const consumer = { ...old, groups: orNothing(group), labels, disabled: disabled || undefined };
    if (old.groups && !consumer.groups) remove.push("groups");
    const changesBlock = disabled !== Boolean(old.disabled);
    const words = ["consumer", item ? "set" : "add", name];
    if (changesBlock) words.push(`--disabled=${disabled}`);
    const command = gwctl(words, { group, label, remove });
    if (item && changesBlock) return planBlock(item, { ...consumer, disabled }, command);
    const document = JSON.stringify({ version: 1, consumers: { [name]: consumer } });
    const plan = await planDocument(document, command, item, teamOf(name));
    return { ...plan, next: item ? undefined : address("consumer", name) };
  });
}

/** @param {string} consumer */
export function issueKey(consumer) {
  const times = [["", "Until it is revoked"], ["30d", "30 days"], ["90d", "90 days"], ["365d", "A year"]];
  const fields = h(
    "div",
    { class: "row" },
    field("Label", input("label", { placeholder: "production", maxlength: 64 }), "Helps to tell keys apart"),
    field("Valid for", select("ttl", times)),
  );
  propose(`Issue a key for ${consumer}`, fields, async (data) => {
    const key = { consumer, label: textOf(data, "label"), ttl: textOf(data, "ttl") || undefined };
    /** @type {Api.ObjectChange[]} */
    const steps = [{
      verb: "create",
      kind: "key",
      name: "",
      after: { ...key, label: key.label || undefined },
    }];
    return {
      steps,
      advice: await keyAdvice(consumer),
      command: gwctl(["key", "create"], key),
      make: (options) => api.issueKey(key, options),
    };
  });
}

/** @param {Api.Item<Api.ShownKey>} item */
export function rotateKey({ name, spec: { consumer, label } }) {
  const times = [["7d", "7 days"], ["1d", "A day"], ["1h", "An hour"]];
  propose(
    `Rotate key ${name}`,
    field("The old key stays valid for at most", select("overlap", times)),
    async (data) => {
      const overlap = textOf(data, "overlap");
      /** @type {Api.ObjectChange[]} */
      const steps = [
        {
          verb: "update",
          kind: "key",
          name,
          before: { consumer },
          after: { consumer, ends_within: overlap },
        },
        { verb: "create", kind: "key", name: "", after: { consumer, label } },
      ];
      return {
        steps,
        advice: await keyAdvice(consumer),
        command: gwctl(["key", "rotate", name], { overlap }),
        make: (options) => api.rotateKey(name, overlap, options),
      };
    },
  );
}

/** Deletes an object, or revokes a key. A consumer loses its keys in the same change. @param {Api.Item} item */
export function remove({ kind, name, changed }) {
  const [path, isKey] = [pathOf(kind), kind === "key"];
  const hasPage = ["route", "consumer", "upstream"].includes(kind);
  propose(`${isKey ? "Revoke" : "Delete"} ${noun(kind)} ${name}`, undefined, async () => {
    const planned = effects(await api.remove(path, name));
    const keys = planned.steps.filter((step) => step.kind !== kind || step.name !== name);
    const others = isKey
      ? `its successors from self-service (${keys.map((key) => key.name).join(", ")})`
      : `${plural(keys.length, "key")} of ${name}`;
    const deleteCommand = gwctl([noun(kind), "delete", name]);
    return {
      ...planned,
      warning: keys.length ? `This also revokes ${others} permanently.` : undefined,
      base: changed,
      command: keys.length && !isKey
        ? `${gwctl(["key", "delete"], { consumer: name })} && ${deleteCommand}`
        : deleteCommand,
      next: isKey ? undefined : link(hasPage ? { page: path } : { page: "config", kind }),
      make: (options) => api.remove(path, name, options),
    };
  });
}

/** @param {"revert" | "rollback"} how @param {number} revision @param {string} [team] the team to roll back */
export function undo(how, revision, team = ownTeam()) {
  const owner = team ? ` team ${team}` : showsOwners() ? " the platform" : "";
  const title = how === "revert"
    ? `Revert revision ${revision}`
    : `Roll back${owner} to revision ${revision}`;
  propose(title, undefined, async () => ({
    ...effects(await api.undo(how, revision, team)),
    command: gwctl([how, revision], { team }),
    canWait: !team && known.rollouts?.change?.revision !== revision,
    make: (options) => api.undo(how, revision, team, options),
  }));
}
