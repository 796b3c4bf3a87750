// One object of a kind that has no page of its own, such as an upstream, a policy or a site.

import * as api from "../api.js";
import { card, FILE_KINDS, heading, joined, named, PLURALS } from "../parts/blocks.js";
import { charts } from "../parts/chart.js";
import { h } from "../parts/dom.js";
import { count, gwctl, sentence, size } from "../parts/format.js";
import { actions, configAndHistory } from "../parts/objects.js";
import { withOwner } from "../parts/owners.js";
import { loadActivity } from "../parts/policy.js";
import { isAbout, problemList } from "../parts/problems.js";
import { tableCard } from "../parts/table.js";
import { link, parameter, timeRange } from "../state.js";
import { loadTargets, targetTable } from "./upstreams.js";

/** @import * as Api from "../types.d.ts" */

/** @type {Record<string, "routes" | "consumers" | undefined>} */
const USERS = {
  upstream: "routes",
  policy: "routes",
  site: "routes",
  schema: "routes",
  rule_set: "routes",
  address_list: "routes",
  group: "consumers",
};

export const title = () => parameter("name");
export const command = () => gwctl([parameter("kind").replace("_", "-"), "get", title()]);

/** Links to the lists of a team. @param {string} team */
const teamLinks = (team) =>
  ["routes", "consumers", "upstreams", "config", "requests"].map((page) =>
    h("a", { href: link({ page, team }) }, page === "config" ? "policies" : page)
  );

/** The last list that was loaded. It may have 50,000 files. @type {Api.ListedFiles | undefined} */
let listed;

/** The path and the size of each file. @param {Api.Item} item @returns {Promise<[string, number][]>} */
async function loadFiles({ name, spec }) {
  const shown = /** @type {Api.ShownFiles | Api.ShownSite} */ (spec);
  if ("files" in shown) return Object.entries(shown.files);
  if (listed?.digest !== shown.digest) listed = await api.siteFiles(name);
  return Object.entries(listed.files).map(([path, file]) => [`/${path}`, file.bytes]);
}

/** @param {[string, number][]} rows */
const fileCard = (rows) =>
  tableCard("Files", {
    label: "Files",
    rows,
    key: ([path]) => path,
    filter: ".json",
    columns: [
      { name: "Path", field: "path", style: "code", value: ([path]) => path },
      { name: "Size", field: "size", style: "number", value: (row) => row[1], cell: (row) => size(row[1]) },
    ],
  });

export async function load() {
  const [kind, name] = [parameter("kind"), title()];
  const [plural, page, q] = [PLURALS[kind], USERS[kind], `${kind}=${name}`];
  if (typeof plural !== "string") throw new Error("The console has no such page.");
  const [item, history, users, targets, series, report] = await Promise.all([
    api.object(plural, name),
    api.history({ [kind]: name, limit: 10 }),
    page && api.list(page, { q, limit: 5 }),
    loadTargets(kind === "upstream" ? [name] : []),
    kind === "upstream" && api.series({ upstream: name, since: timeRange() }),
    api.problems(),
  ]);
  const activity = kind === "policy" &&
    await loadActivity(/** @type {import("../parts/policy.js").Policy} */ (item));
  const files = FILE_KINDS.includes(kind) && await loadFiles(item);
  const problems = report.problems.filter((problem) => isAbout(problem, kind, name));
  const more = users ? users.total - users.items.length : 0;
  return () => [
    heading(kind === "team" ? name : withOwner(name), [
      sentence(kind.replace("tcp_", "TCP ").replace("rule_", "rule ")),
      kind === "team" && [" See its ", joined(teamLinks(name)), "."],
      users?.total === 0 && ` No ${page} use it.`,
      users?.items[0] &&
      [
        " Used by ",
        joined(users.items.map((user) => named(user.kind, user.name))),
        more > 0 && [" and ", h("a", { href: link({ page, q }) }, `${count(more)} more`)],
        ".",
      ],
    ], actions(item)),
    problems.length > 0 && card("Problems", problemList(problems, history.items)),
    series && charts(series),
    kind === "upstream" && card("Targets", targetTable(targets)),
    activity && activity(),
    files && fileCard(files),
    configAndHistory(item, history),
  ];
}
