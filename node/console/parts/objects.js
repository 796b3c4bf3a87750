// Describes objects of the config.

import { card, changeButton, FILE_KINDS, joined, mayWrite, named } from "./blocks.js";
import { EVENT } from "./columns.js";
import { h } from "./dom.js";
import { belongsToController } from "./owners.js";
import { canaryBadge } from "./rollouts.js";
import { yaml } from "./yaml.js";
import { tableCard } from "./table.js";

/** @import * as Api from "../types.d.ts" */

/** @param {Api.Route} route */
export const hosts = (route) => route.hosts ?? ["(any host)"];

/** As in gwctl: `/prefix`, or the kind and the path, as `exact /a`. @param {Api.PathMatch} path */
function pathText(path) {
  const [kind, text] = Object.entries(path)[0] ?? ["prefix", "/"];
  return kind === "prefix" ? text : `${kind} ${text}`;
}

/** As `[x-beta: 1]` or `[no cookie]`. @param {Record<string, Api.ValueMatch>} conditions @param {string} prefix @param {string} sign */
function conditionTexts(conditions, prefix, sign) {
  return Object.entries(conditions).map(([name, { exact, regex, present }]) => {
    const value = exact ?? (regex && `~${regex}`);
    return `[${present === false ? "no " : ""}${prefix}${name}${value === undefined ? "" : sign + value}]`;
  });
}

/** Each match in one line, with all its conditions. @param {Api.Route} route */
export function paths(route) {
  return (route.match ?? [{}]).map((
    { path = {}, methods, headers = {}, query = {}, scheme, port, listener },
  ) =>
    [
      methods?.join("|"),
      pathText(path),
      ...conditionTexts(headers, "", ": "),
      ...conditionTexts(query, "?", "="),
      ...[scheme, port && `port ${port}`, listener].map((text) => text && `[${text}]`),
    ].filter((part) => part).join(" ")
  );
}

/** The policies of a route, with those that requirements add. @param {Api.Item<Api.Route>} route */
export function policiesOf({ spec, required_policies: required = [], partly_required: partly = [] }) {
  const own = (spec.policies ?? []).filter((name) => !required.includes(name));
  const kind = (/** @type {string} */ name) => partly.includes(name) ? " (partly required)" : " (required)";
  return [...required, ...own].map((name) => ({ name, note: required.includes(name) ? kind(name) : "" }));
}

/** What a route does with requests. @param {Api.Item<Api.Route>} item */
export function destination({ name, spec: route }) {
  const canary = route.canary && [", ", named("upstream", route.canary.upstream), canaryBadge(name)];
  if (route.upstream) return [named("upstream", route.upstream), canary];
  if (route.site) return ["site ", named("site", route.site)];
  if (route.upstreams) {
    return joined(
      route.upstreams.map((split) => [
        split.upstream ? named("upstream", split.upstream) : `response ${split.respond?.status}`,
        split.when ? " (conditional)" : "",
      ]),
    );
  }
  const text = route.compose
    ? "composition"
    : route.redirect
    ? "redirect"
    : `response ${route.respond?.status ?? 200}`;
  return h("span", { class: "quiet" }, text);
}

/** The beginning of the fields in one line, without `type`. @param {object} spec */
export function summary(spec, length = 90) {
  const text = JSON.stringify({ ...spec, type: undefined }).slice(1, -1).replace(/"([:,])|(,)"/g, "$1$2 ")
    .replaceAll('"', "");
  return text.length > length ? `${text.slice(0, length)}…` : text || undefined;
}

/** The fields for a document, without those that the node adds about files. @param {Api.Item} item */
export function ownFields({ kind, spec }) {
  const facts = FILE_KINDS.includes(kind) ? ["files", "file_count", "bytes", "networks"] : [];
  return Object.fromEntries(Object.entries(spec).filter(([name]) => !facts.includes(name)));
}

/** The object in Kubernetes from which a route was generated. @param {Api.Route} route */
export const origin = ({ kubernetes }) => kubernetes ? [`from ${kubernetes.kind} ${kubernetes.name}`] : [];

/** The buttons that every object has, unless a controller owns it or the user's team can't write it. @param {Api.Item} item */
export function actions(item) {
  if (belongsToController(item.name) || !mayWrite(item.kind)) return [];
  return [
    changeButton("Edit YAML", (forms) => forms.editYaml(item)),
    changeButton("Delete", (forms) => forms.remove(item)),
  ];
}

/** The config of an object beside its changes. @param {Api.Item} item @param {Api.HistoryReport} history */
export function configAndHistory(item, history) {
  const isTeam = item.kind === "team";
  return h(
    "div",
    { class: "columns" },
    tableCard(isTeam ? "History of its objects" : "History", {
      label: "History",
      rows: history.items,
      key: (event) => event.number,
      columns: EVENT,
      empty: isTeam
        ? "The history has no change of this team."
        : "The last change is older than the history.",
    }),
    card("Config", h("pre", { class: "inside" }, yaml(ownFields(item)).join("\n"))),
  );
}
