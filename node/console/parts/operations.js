// The daily work with firewalls, caches, certificates and canaries.

import * as api from "../api.js";
import { known, ownTeam } from "../state.js";
import { copyable, field, notice, withCode } from "./blocks.js";
import { checkbox, input, perform, propose, select, textOf } from "./change.js";
import { h } from "./dom.js";
import { gwctl, sentence } from "./format.js";
import { planDocument } from "./plans.js";

/** @import * as Api from "../types.d.ts" */

/** Lets the requests of a finding pass a firewall. @param {Api.Item<Api.Specs["policies"]>} item @param {Api.SuggestedException} finding */
export function addException(item, { rules, target }) {
  const exception = { rules, target: target || undefined };
  const spec = { ...item.spec, except: [item.spec.except ?? [], exception].flat() };
  const document = JSON.stringify({ version: 1, policies: { [item.name]: spec } });
  const command = gwctl(["policy", "set", item.name], { add: `except=${JSON.stringify(exception)}` });
  propose(`Add an exception to ${item.name}`, undefined, async () => ({
    ...await planDocument(document, command, item),
    warning: `These rules will ignore ${target || "whole requests"} on all routes with this policy. ` +
      "Apply this only if the requests are harmless.",
  }));
}

/** Purges cached responses on all nodes. @param {string[]} routes the routes that the form offers */
export function purge(routes) {
  // URLs and tags can belong to any owner.
  const ofPlatform = ownTeam() ? [] : [["url", "URL"], ["prefix", "URL prefix"], ["tag", "Tag"]];
  const kinds = [...ofPlatform, ["route", "Route"]];
  const names = input("names", { required: true, list: "routes" });
  const offered = h("datalist", { id: "routes" });
  const kind = select("kind", kinds);
  kind.oninput = () => {
    const examples = {
      url: "https://api.example/products/42",
      prefix: "https://api.example/products/",
      tag: "product-42",
    };
    names.placeholder = Reflect.get(examples, kind.value) ?? routes[0] ?? "";
    offered.replaceChildren(...(kind.value === "route" ? routes : []).map((value) => h("option", { value })));
  };
  kind.dispatchEvent(new Event("input"));
  const fields = [
    field("Purge by", kind),
    field("Values", names, "Separate several values with spaces"),
    offered,
    checkbox("Serve the stale responses while they are revalidated", { name: "soft" }),
  ];
  perform("Purge cached responses", fields, "Purge", async (data, message) => {
    const [by, values, soft] = [textOf(data, "kind"), textOf(data, "names").split(/\s+/), data.has("soft")];
    const { lagging = [] } = await api.purge(
      { [by === "prefix" ? "prefixes" : `${by}s`]: values, soft },
      message,
    );
    const late = lagging.map((id) => known.cluster?.members.find((member) => member.id === id)?.name ?? id);
    return [
      late.length
        ? notice("warn", `Purged, but not yet on ${late.join(", ")}.`)
        : notice("good", "Purged on all nodes."),
      copyable(gwctl(["cache", "purge", ...(soft ? ["--soft"] : [])], { [by]: values, wait: "all" })),
    ];
  });
}

/** Orders a new certificate from the ACME authority. @param {string} name */
export function renew(name) {
  const text = "The cluster orders a new certificate with a new key. The old one is used until it arrives.";
  perform(`Renew certificate ${name}`, h("p", {}, text), "Renew", async (_, message) => {
    await api.renew(name, message);
    return notice("good", "The order has begun. The list shows its state.");
  });
}

/** Makes the canary of a route its upstream. @param {Api.Item<Api.Route>} item @param {string} upstream */
export function finishCanary(item, upstream) {
  const routes = { [item.name]: { ...item.spec, upstream, canary: undefined } };
  const document = JSON.stringify({ version: 1, routes });
  const command = gwctl(["route", "set", item.name], { upstream, remove: "canary" });
  propose(`Finish the canary of ${item.name}`, undefined, () => planDocument(document, command, item));
}

/** @param {"promote" | "abort" | "restart"} verb @param {string} route */
export function steerCanary(verb, route) {
  const [label, text] = {
    promote: ["Promote", "The canary moves to its next step now."],
    abort: ["Abort", "All clients return to the route's upstream."],
    restart: ["Restart", "The canary begins again at its first step."],
  }[verb];
  perform(`${label} the canary of ${route}`, h("p", {}, text), label, async (_, message) => {
    const { upstream, percent, note } = await api.steerCanary(verb, route, message);
    return [
      notice("good", `${upstream} now gets ${percent}\u00a0% of the clients.`),
      note && notice("warn", withCode(sentence(note))),
      copyable(gwctl(["rollout", verb, route])),
    ];
  });
}
