// The YAML editor. Its examples and its list of fields come from the node's schema of the config.

import * as api from "../api.js";
import { chosenTeam } from "../state.js";
import { address, field, PLURALS, TEAM_KINDS, withCode } from "./blocks.js";
import { Dialog, propose, textOf } from "./change.js";
import { h } from "./dom.js";
import { ownFields } from "./objects.js";
import { showsOwners, teamOptions } from "./owners.js";
import { planDocument } from "./plans.js";
import { yaml } from "./yaml.js";

/** @import * as Api from "../types.d.ts" */

/** The files that explain the kinds of objects. @type {Record<string, string | undefined>} */
const DOCS = {
  route: "docs/reference/routes.md",
  upstream: "docs/reference/upstreams.md",
  policy: "docs/reference/policies.md",
  requirement: "docs/reference/requirements.md",
  tcp_route: "docs/reference/tcp.md",
  sink: "docs/reference/sinks.md",
  floating_ip: "docs/reference/floating-ips.md",
  registry: "docs/reference/registries.md",
};

/** The standard types of policies, as docs/reference/policies.md groups them. */
const TYPE_GROUPS = Object.entries({
  "Authentication":
    "api-key basic jwt introspect login client-certificate token-issuer any-of forward-auth signature",
  "Access control and security": "authorize ip cors waf validate",
  "Limits": "rate-limit quota account concurrency body-limit",
  "Caching and compression": "cache compress",
  "Transformation": "transform transcode grpc-web soap error-pages ext-proc",
  "Debugging and testing": "request-id fault",
}).map(([title, types]) => ({ title, types: types.split(" ") }));

/** @type {Record<string, Api.JsonSchema> | undefined} */
let schemas;

/** The schema of a kind, or of a type within it. Without it, the editor is still useful. @param {string} kind @param {unknown} [type] */
async function schemaOf(kind, type) {
  schemas ??= await api.schemas().catch(() => undefined);
  const schema = schemas?.[kind.replace(/(?:^|_)(.)/g, (_, letter) => letter.toUpperCase())];
  const ofType = schema?.allOf?.find((one) => type && one.if?.properties?.type?.const === type)?.then.$ref;
  return ofType ? schemas?.[ofType.replace(/.*\//, "")] : schema;
}

/** Lists the fields of an object. @param {string} name @param {Api.JsonSchema} schema */
function reference(name, { properties = {}, required = [] }) {
  const fields = Object.entries(properties).filter(([, field]) => field.const === undefined);
  return fields.length > 0 && h(
    "details",
    { class: "reference" },
    h("summary", {}, `Fields of ${name}`),
    h(
      "dl",
      {},
      fields.map(([name, field]) => [
        h(
          "dt",
          {},
          h("code", {}, name),
          h(
            "small",
            { class: "quiet" },
            required.includes(name)
              ? " required"
              : field.default !== undefined && ` default: ${yaml(field.default).join(" ")}`,
          ),
        ),
        h("dd", {}, withCode(field.description ?? "")),
      ]),
    ),
  );
}

/** A text area with line numbers. @param {string[]} lines */
function numbered(lines) {
  const area = h("textarea", {
    name: "document",
    rows: Math.min(22, Math.max(12, lines.length + 2)),
    spellcheck: "false",
    autocapitalize: "off",
    wrap: "off",
  }, lines.join("\n"));
  const numbers = h("pre", { "aria-hidden": "true" });
  area.oninput = () => numbers.textContent = area.value.split("\n").map((_, at) => at + 1).join("\n");
  area.onscroll = () => numbers.scrollTop = area.scrollTop;
  area.dispatchEvent(new Event("input"));
  return h("div", { class: "editor" }, numbers, area);
}

/** The team that a new object is for, unless the user chooses another owner. @param {string} kind */
const defaultTeam = (kind) => TEAM_KINDS.includes(kind) ? chosenTeam() : undefined;

/**
 * @param {string} title
 * @param {{kind: string, name?: string, spec?: object, created?: number}} start the content of the editor
 * @param {string} hint
 * @param {(document: string, team?: string) => ReturnType<typeof planDocument>} plan
 */
async function edit(title, { kind, name, spec = {}, created }, hint, plan) {
  const type = "type" in spec ? spec.type : undefined;
  const plural = PLURALS[kind] ?? "";
  const lines = name ? yaml({ [plural]: { [name]: type ? { type, ...spec } : spec } }) : [`${plural}:`, "  "];
  const schema = await schemaOf(kind, type);
  const fields = [
    field("YAML", numbered(["version: 1", ...lines]), `${hint} See ${DOCS[kind] ?? "docs/start/config.md"}.`),
    showsOwners() && !created &&
    field(
      "Owner",
      h("select", { name: "team" }, teamOptions("Platform", defaultTeam(kind))),
      "The names of a team's objects begin with its name and a dot",
    ),
    schema && reference(kind === "policy" ? `${type ?? plural}` : plural.replace("tcp_", "TCP "), schema),
  ];
  propose(title, fields, (data) => plan(String(data.get("document")), textOf(data, "team") || undefined));
}

const COMMAND = "gwctl apply -f document.yaml";

/** Adds an object that begins as an example. @param {string} title @param {string} kind @param {{type?: string}} spec */
function addExample(title, kind, spec) {
  const name = [defaultTeam(kind), `my-${spec.type ?? kind}`].filter((part) => part).join(".");
  const hint = `Replace the name ${name} and the values of the example with your own.`;
  edit(title, { kind, name, spec }, hint, async (document, team) => {
    const plan = await planDocument(document, COMMAND, undefined, team);
    const own = plan.steps.filter((step) => step.kind === kind);
    const old = own.find((step) => step.verb === "update");
    if (old) throw new Error(`The ${kind} ${old.name} exists already. Choose another name.`);
    return { ...plan, next: own[0] && address(kind, own[0].name) };
  });
}

/** The examples of a kind that the user may add. @param {string} kind */
async function examplesOf(kind) {
  const examples = (await schemaOf(kind))?.defaultSnippets;
  const types = kind === "policy" ? await api.policyTypes().catch(() => undefined) : undefined;
  return examples?.filter(({ label }) => !types || types.includes(label));
}

/**
 * Edits an object as YAML. Without one, the user chooses an example, if the schema has any for this kind.
 * @param {Api.Item} [item]
 * @param {string} kind of the new object
 */
export async function editYaml(item, kind = "") {
  const examples = item ? undefined : await examplesOf(kind);
  if (!examples) return editDocument(item ? { ...item, spec: ownFields(item) } : { kind }, item);
  const title = `Add ${/^[aeiou]/.test(kind) ? "an" : "a"} ${kind}`;
  const dialog = new Dialog(title);
  const choose = (/** @type {() => void} */ next) => () => {
    dialog.element.close();
    next();
  };
  const buttons = new Map(examples.map(({ label, description = "", body }) => [
    label,
    h(
      "button",
      { onclick: choose(() => addExample(`${title}: ${label}`, kind, body)) },
      h("strong", {}, label),
      " ",
      h("small", { class: "quiet" }, withCode(description)),
    ),
  ]));
  const others = [...buttons.keys()].filter((label) =>
    !TYPE_GROUPS.some(({ types }) => types.includes(label))
  );
  const groups = [...TYPE_GROUPS, { title: kind === "policy" ? "Your own types" : "", types: others }]
    .filter(({ types }) => types.some((type) => buttons.has(type)))
    .map(({ title, types }) => [
      title && h("h3", {}, title),
      h("div", { class: "examples" }, types.map((type) => buttons.get(type))),
    ]);
  const empty = h("button", { onclick: choose(() => editDocument({ kind })) }, "Apply a document instead");
  dialog.show(
    h(
      "div",
      {},
      h("div", { class: "stack" }, groups),
      h("div", { class: "buttons" }, empty),
    ),
  );
}

/** @param {{kind: string, spec?: object}} start @param {Api.Item} [item] */
function editDocument(start, item) {
  return edit(
    item ? `Edit ${item.kind.replace("_", "-")} ${item.name}` : "Apply a document",
    start,
    "Each object in this document is created or replaced. All others stay.",
    (document, team) => planDocument(document, COMMAND, item, team),
  );
}
