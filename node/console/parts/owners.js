// Shows who owns an object, and filters by team. A user who sees only one owner gets none of this.

import { adjust, chosenTeam, known, ownTeam } from "../state.js";
import { badge, named } from "./blocks.js";
import { h } from "./dom.js";

/** @import * as Api from "../types.d.ts" */

/** No team can have these names, because they have capital letters. */
export const [PLATFORM, CONTROLLER] = ["Platform", "Kubernetes"];

/** True if the user sees the objects of the platform and of teams. */
export const showsOwners = () => known.teams.size > 0 && !ownTeam();

/** The team that owns an object with this name, which need not exist. */
export const teamOf = (name = "") =>
  name.includes(".") ? known.teams.get(name.split(".")[0])?.name : undefined;

/** @param {string} name */
export const belongsToController = (name) => name.startsWith("k8s.");

/** @param {{name: string}} object */
export const ownerOf = ({ name }) => teamOf(name) ?? (belongsToController(name) ? CONTROLLER : PLATFORM);

/** True for a revision that can't be reverted, because a controller has made it. @param {Api.Event} event */
export const isByController = ({ author, team }) => !team && author.startsWith("kubernetes:");

/** @param {Api.Event} event */
export const ownerOfChange = (event) => event.team ?? (isByController(event) ? CONTROLLER : PLATFORM);

/** The history also has deleted teams, which have no page. @param {string} owner */
const ownerLink = (owner) =>
  known.teams.has(owner) ? named("team", owner) : h("span", { class: "quiet" }, owner);

/** The title of a page, followed by the owner. @param {string} title */
export const withOwner = (title, owner = ownerOf({ name: title })) => [
  title,
  showsOwners() && [" ", badge("plain", [PLATFORM, CONTROLLER].includes(owner) ? owner : `Team ${owner}`)],
];

/**
 * The column with the owner of a row, if the user sees several owners.
 * @template Row
 * @param {(row: Row) => string} value
 * @param {string} [field] only for tables that the browser sorts
 * @returns {import("./table.js").Column<Row>[]}
 */
export function ownerColumn(value, field) {
  const cell = (/** @type {Row} */ row) => ownerLink(value(row));
  return showsOwners() ? [{ name: "Owner", field, style: "short", isMinor: true, value, cell }] : [];
}

/** @param {string} none the text for no team @param {string | undefined} chosen */
export const teamOptions = (none, chosen) =>
  ["", ...known.teams.keys()].map((value) =>
    h("option", { value, selected: value === chosen }, value ? `Team ${value}` : none)
  );

/** Limits the page to one team. */
export function teamFilter() {
  const chosen = chosenTeam() ?? "";
  const oninput = (/** @type {Event} */ event) =>
    adjust({ team: /** @type {HTMLSelectElement} */ (event.target).value, rows: undefined }, "query");
  return showsOwners() &&
    h("select", { "aria-label": "Team", "data-value": chosen, oninput }, teamOptions("All owners", chosen));
}
