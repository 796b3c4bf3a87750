// The lists of policies, certificates, and the objects that have no entry in the menu.

import * as api from "../api.js";
import {
  card,
  changeButton,
  FILE_KINDS,
  heading,
  mayList,
  mayWrite,
  named,
  pathOf,
  PLURALS,
  tabs,
  TEAM_KINDS,
} from "../parts/blocks.js";
import { CHANGED } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { count, gwctl, plural, size } from "../parts/format.js";
import { loadCertificates, loadTokens } from "../parts/inventory.js";
import { summary } from "../parts/objects.js";
import { ownerColumn, ownerOf, teamFilter } from "../parts/owners.js";
import { search, table } from "../parts/table.js";
import { chosenTeam, known, parameter } from "../state.js";

/** @import * as Api from "../types.d.ts" */
/** @import { Column } from "../parts/table.js" */

/** @type {Record<string, string>} */
const TABS = {
  group: "Groups",
  requirement: "Requirements",
  tcp_route: "TCP routes",
  registry: "Registries",
  sink: "Sinks",
  floating_ip: "Floating IPs",
  secret: "Secrets",
  site: "Sites",
  schema: "Schemas",
  rule_set: "Rule sets",
  address_list: "Address lists",
  revocation: "Revocations",
  team: "Teams",
  token: "Tokens",
};
/** @type {Record<string, string>} */
const KINDS = { policy: "Policies", certificate: "Certificates", ...TABS };

/** The commands that add the objects that the console can't add. @type {Record<string, string | undefined>} */
const ADDED_BY = {
  certificate: "gwctl certificate add",
  secret: "gwctl secret set",
  site: "gwctl site set",
  schema: "gwctl schema set",
  rule_set: "gwctl rule-set set",
  address_list: "gwctl address-list set",
  revocation: "gwctl revocation add",
  token: "gwctl token create",
};

const kind = () =>
  Object.hasOwn(KINDS, parameter("kind")) && mayList(parameter("kind")) ? parameter("kind") : "policy";
const team = () => TEAM_KINDS.includes(kind()) ? chosenTeam() : undefined;

export const title = () => KINDS[kind()];
export const command = () =>
  gwctl(
    [kind().replace("_", "-"), kind() === "certificate" ? "expiry" : "list"],
    { ...PLURALS[kind()] && { filter: search().q, sort: search().sort }, team: team() },
  );

/** @type {Column<Api.Item>} */
const FIELDS = { name: "Fields", cell: ({ spec }) => summary(spec) && h("code", {}, summary(spec)) };

/** @type {Column<Api.Item>} */
const FILES = {
  name: "Files",
  cell: ({ spec }) => {
    const shown = /** @type {Api.ShownFiles | Api.ShownSite} */ (spec);
    if ("file_count" in shown) return `${plural(shown.file_count, "file")}, ${size(shown.bytes)}`;
    if (shown.networks) return plural(shown.networks, "network");
    const files = Object.entries(shown.files);
    const total = files.reduce((sum, [, bytes]) => sum + bytes, 0);
    return `${files.length === 1 ? files[0][0] : plural(files.length, "file")}, ${size(total)}`;
  },
};

/** @type {Column<Api.Item>} */
const DELETE = {
  name: "Actions",
  style: "number",
  cell: (item) => changeButton("Delete", (forms) => forms.remove(item), "small"),
};

/** The columns after the name. @param {string} kind @returns {Promise<Column<Api.Item>[]>} */
async function loadColumns(kind) {
  if (kind === "secret") return [CHANGED, DELETE];
  if (FILE_KINDS.includes(kind)) return [FILES, CHANGED, DELETE];
  if (kind !== "policy") return [FIELDS, CHANGED];
  const counts = new Map(Object.entries((await api.policyStats()).policies));
  /** @param {string} name @param {"admitted" | "refused"} outcome @returns {Column<Api.Item>} */
  const decided = (name, outcome) => ({
    name,
    style: "number",
    cell: (item) => {
      const own = counts.get(item.name);
      return own && own.admitted + own.refused > 0 ? count(own[outcome]) : undefined;
    },
  });
  return [
    { name: "Type", field: "type", style: "short", cell: ({ spec }) => "type" in spec && String(spec.type) },
    FIELDS,
    decided("Passed", "admitted"),
    decided("Refused", "refused"),
    CHANGED,
  ];
}

/** @param {string} kind */
async function loadObjects(kind) {
  const [{ items, total }, columns] = await Promise.all([
    api.list(pathOf(kind), { ...search(), team: team() }),
    loadColumns(kind),
  ]);
  return () =>
    table({
      label: KINDS[kind],
      rows: /** @type {Api.Item[]} */ (items),
      total,
      key: (item) => item.name,
      filter: kind === "policy" ? "keys or type:rate-limit" : "a part of the name",
      empty: "There are none yet.",
      columns: [
        { name: "Name", field: "name", cell: (item) => named(item.kind, item.name) },
        ...TEAM_KINDS.includes(kind) ? ownerColumn(ownerOf) : [],
        ...columns,
      ],
    });
}

export async function load() {
  const chosen = kind();
  const list =
    await (chosen === "certificate"
      ? loadCertificates()
      : chosen === "token"
      ? loadTokens()
      : loadObjects(chosen));
  const hasTab = (/** @type {string} */ kind) =>
    kind === "team" ? known.teams.size > 0 || kind === chosen : mayList(kind);
  const label = chosen === "policy" ? "Add a policy" : "Apply a document";
  return () => [
    heading(
      TABS[chosen] ? "Config" : KINDS[chosen],
      ADDED_BY[chosen]
        ? ["To add one, use ", h("code", {}, ADDED_BY[chosen]), "."]
        : !TABS[chosen] && "Authentication, limits and other rules for the requests of routes.",
      TEAM_KINDS.includes(chosen) && teamFilter(),
      PLURALS[chosen] && !ADDED_BY[chosen] && mayWrite(chosen) &&
        changeButton(label, (forms) => forms.editYaml(undefined, chosen), "primary"),
    ),
    TABS[chosen] && tabs("config", TABS, chosen, hasTab),
    card("", list()),
  ];
}
