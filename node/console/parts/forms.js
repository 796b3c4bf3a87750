// The changes that the console can make.

import * as api from "../api.js";
import { link } from "../state.js";
import { address, PLURALS } from "./blocks.js";
import { field, propose, select, textOf } from "./change.js";
import { h } from "./dom.js";
import { gwctl } from "./format.js";
import { yaml } from "./yaml.js";

export { showFailure } from "./change.js";

/** @import * as Api from "../types.d.ts" */
/** @import { Plan } from "./change.js" */

/** The most names that a form offers. */
const CHOICES_MAX = 100;

/** The kind as gwctl writes it. @param {string} kind */
const noun = (kind) => kind.replace("_", "-");

/** The words of a field. @param {FormData} data @param {string} name */
const wordsOf = (data, name) => textOf(data, name).split(/[\s,]+/).filter((word) => word);

/** The list, unless it is empty. @param {string[]} list */
const orNothing = (list) => list.length ? list : undefined;

/** @param {string} name @param {import("./dom.js").Attributes} attributes */
const input = (name, attributes) =>
  h("input", { name, spellcheck: "false", autocapitalize: "off", ...attributes });

/** @param {string | undefined} name @param {string} placeholder */
function nameField(name, placeholder) {
  return !name &&
    field(
      "Name",
      input("name", { placeholder, required: true }),
      "Lower-case letters and digits, with - _ . between them",
    );
}

/** The first names of a kind. Without them, a form is still useful. @param {keyof Api.Specs} kind */
function namesOf(kind) {
  return api.list(kind, { limit: CHOICES_MAX }).then((list) => list.items.map((item) => item.name), () => []);
}

/** @param {string} legend @param {string} name @param {string[]} offered @param {string[]} chosen */
function choices(legend, name, offered, chosen = []) {
  const box = (/** @type {string} */ value) =>
    h(
      "label",
      { class: "choice" },
      h("input", { type: "checkbox", name, value, checked: chosen.includes(value) }),
      value,
    );
  const all = [...new Set([...chosen, ...offered])];
  return all.length > 0 && h("fieldset", {}, h("legend", {}, legend), all.map(box));
}

/**
 * Asks the node what a document would change.
 * @param {string} document
 * @param {string} command
 * @param {Api.Item} [item] the object with which the form was filled
 * @returns {Promise<Plan>}
 */
async function planDocument(document, command, item) {
  const { revision, steps = [], counts, reroutes } = await api.apply(document);
  // After the plan, so that no change slips through: `base` guards against later ones.
  if (item) await checkIsUnchanged(item);
  return {
    steps,
    counts,
    reroutes,
    base: revision,
    command,
    canWait: true,
    make: (options) => api.apply(document, options),
  };
}

/** Fails if a form would undo what somebody else has changed since it was opened. @param {Api.Item} item */
async function checkIsUnchanged({ kind, name, changed }) {
  const now = await api.object(/** @type {keyof Api.Specs} */ (PLURALS[kind]), name);
  if (now.changed > changed) {
    throw new Error(
      `Revision ${now.changed} has changed ${name} in the meantime, and this form would undo that. ` +
        "Close the form, and open it again.",
    );
  }
}

/** Fails if a form for a new object would replace an old one. @param {keyof Api.Specs} kind @param {string} name @param {string} advice */
async function checkIsNew(kind, name, advice = "Choose another name.") {
  const { items: [found] } = await api.list(kind, { q: `name=${name}`, limit: 1 });
  if (found) throw new Error(`The ${found.kind} ${name} exists already. ${advice}`);
}

/** Turns URLs into an upstream, as `gwctl route add --to` does. @param {string[]} texts */
export function upstreamOf(texts) {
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
  return { targets, tls: hasTls ? {} : undefined };
}

/** Adds a route, or changes the most common fields of one. Other fields stay. @param {Api.Item<Api.Route>} [item] */
export async function editRoute(item) {
  const [policies, upstreams] = await Promise.all([namesOf("policies"), namesOf("upstreams")]);
  const old = item?.spec ?? {};
  const [match = {}, ...otherMatches] = old.match ?? [];
  const hasPrefix = otherMatches.length === 0 && (!match.path || "prefix" in match.path);
  const fields = [
    nameField(item?.name, "orders"),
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
          "/orders also takes /orders/7",
        ),
    ),
    (!item || old.upstream) &&
    field(
      "Forward to",
      input("to", {
        value: old.upstream,
        placeholder: "http://10.0.1.11:8080",
        list: "upstreams",
        required: true,
      }),
      "The URLs of servers, or the name of an upstream",
    ),
    h("datalist", { id: "upstreams" }, upstreams.map((value) => h("option", { value }))),
    choices("Policies", "policy", policies, old.policies),
  ];
  propose(item ? `Edit route ${item.name}` : "Add a route", fields, async (data) => {
    const [name, hosts, path, to] = [
      item?.name ?? textOf(data, "name"),
      wordsOf(data, "hosts"),
      textOf(data, "path"),
      wordsOf(data, "to"),
    ];
    const [policy, hasUrls] = [data.getAll("policy").map(String), to.length > 1 || to.join().includes(":")];
    if (!item) await checkIsNew("routes", name);
    if (hasUrls) {
      await checkIsNew("upstreams", name, "Forward to it by its name, or edit it on the page Upstreams.");
    }
    const prefix = path || (match.path && "/");
    const route = {
      ...old,
      hosts: orNothing(hosts),
      match: hasPrefix && prefix ? [{ ...match, path: { prefix } }] : old.match,
      policies: orNothing(policy),
      upstream: hasUrls ? name : to[0],
    };
    const document = {
      version: 1,
      routes: { [name]: route },
      upstreams: hasUrls ? { [name]: upstreamOf(to) } : {},
    };
    const remove = [
      old.hosts && !route.hosts ? "hosts" : "",
      old.policies && !route.policies ? "policies" : "",
    ];
    const options = {
      host: hosts,
      path: hasPrefix ? prefix : "",
      [hasUrls ? "to" : "upstream"]: to,
      policy,
      remove,
    };
    const plan = await planDocument(
      JSON.stringify(document),
      gwctl(["route", item ? "set" : "add", name], options),
      item,
    );
    return { ...plan, next: item ? undefined : address("route", name) };
  });
}

/** Adds a consumer, or changes one. @param {Api.Item<Api.Consumer>} [item] */
export async function editConsumer(item) {
  const old = item?.spec ?? {};
  const fields = [
    nameField(item?.name, "acme"),
    choices("Groups", "group", await namesOf("groups"), old.groups),
    item &&
    h(
      "label",
      { class: "choice" },
      h("input", { type: "checkbox", name: "disabled", checked: old.disabled }),
      "Refuse all requests of this consumer",
    ),
  ];
  propose(item ? `Edit consumer ${item.name}` : "Add a consumer", fields, async (data) => {
    const [name, group, disabled] = [
      item?.name ?? textOf(data, "name"),
      data.getAll("group").map(String),
      data.has("disabled"),
    ];
    if (!item) await checkIsNew("consumers", name);
    const consumer = { ...old, groups: orNothing(group), disabled: disabled || undefined };
    const words = [
      "consumer",
      item ? "set" : "add",
      name,
      ...(disabled === Boolean(old.disabled) ? [] : [`--disabled=${disabled}`]),
    ];
    const command = gwctl(words, { group, remove: old.groups && !consumer.groups ? "groups" : "" });
    const document = JSON.stringify({ version: 1, consumers: { [name]: consumer } });
    const plan = await planDocument(document, command, item);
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
  propose(`Issue a key for ${consumer}`, fields, (data) => {
    const key = { consumer, label: textOf(data, "label"), ttl: textOf(data, "ttl") || undefined };
    /** @type {Api.ObjectChange[]} */
    const steps = [{
      verb: "create",
      kind: "key",
      name: "",
      after: { ...key, label: key.label || undefined },
    }];
    return { steps, command: gwctl(["key", "create"], key), make: (options) => api.issueKey(key, options) };
  });
}

/** @param {Api.Item<Api.ShownKey>} item */
export function rotateKey({ name, spec: { consumer, label } }) {
  const times = [["7d", "7 days"], ["1d", "A day"], ["1h", "An hour"]];
  propose(
    `Rotate key ${name}`,
    field("The old key stays valid for at most", select("overlap", times)),
    (data) => {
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
        command: gwctl(["key", "rotate", name], { overlap }),
        make: (options) => api.rotateKey(name, overlap, options),
      };
    },
  );
}

/** Deletes an object, or revokes a key. @param {Api.Item} item */
export function remove({ kind, name, spec, changed }) {
  const [plural, isKey] = [PLURALS[kind] ?? "keys", kind === "key"];
  const hasPage = ["route", "consumer", "upstream"].includes(kind);
  propose(`${isKey ? "Revoke" : "Delete"} ${noun(kind)} ${name}`, undefined, () => ({
    steps: [{ verb: "delete", kind, name, before: spec }],
    base: changed,
    command: gwctl([noun(kind), "delete", name]),
    next: isKey ? undefined : link(hasPage ? { page: plural } : { page: "config", kind }),
    make: (options) => api.remove(plural, name, options),
  }));
}

/**
 * Edits an object as YAML. Without one, the user writes a document.
 * @param {Api.Item} [item]
 * @param {string} kind of the objects with which an empty document begins
 */
export function editYaml(item, kind = "") {
  const plural = PLURALS[item?.kind ?? kind] ?? "";
  const lines = item ? yaml({ [plural]: { [item.name]: item.spec } }) : [`${plural}:`, "  "];
  const text = ["version: 1", ...lines].join("\n");
  const editor = h("textarea", {
    name: "document",
    rows: Math.min(22, Math.max(12, lines.length + 3)),
    spellcheck: "false",
    autocapitalize: "off",
    wrap: "off",
  }, text);
  const hint = "Each object in this document is created or replaced. All others stay.";
  propose(
    item ? `Edit ${noun(item.kind)} ${item.name}` : "Apply a document",
    field("YAML", editor, hint),
    () => planDocument(editor.value, "gwctl apply -f document.yaml", item),
  );
}

/** @param {"revert" | "rollback"} how @param {number} revision */
export function undo(how, revision) {
  propose(
    how === "revert" ? `Revert revision ${revision}` : `Roll back to revision ${revision}`,
    undefined,
    async () => {
      const { revision: base, steps = [], counts, reroutes } = await api.undo(how, revision);
      return {
        steps,
        counts,
        reroutes,
        base,
        command: gwctl([how, revision]),
        canWait: true,
        make: (options) => api.undo(how, revision, options),
      };
    },
  );
}
