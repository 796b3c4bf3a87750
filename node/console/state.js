// State shared by all pages. The URL has the page, its filter and the time, so that people can
// share a view.

/** @import * as Api from "./types.d.ts" */

/** @typedef {Record<string, string | number | undefined>} Changes */

/** The last answers about the user and the cluster. */
export const known = {
  /** @type {Api.Session | undefined} */
  session: undefined,
  /** @type {Api.ClusterStatus | undefined} */
  cluster: undefined,
  /** The teams by name. @type {Map<string, Api.Item<Api.Team>>} */
  teams: new Map(),
  /** The open problems. @type {Api.FoundProblem[]} */
  problems: [],
  /** @type {Api.RolloutStatus | undefined} */
  rollouts: undefined,
  /** @type {Api.ReasonHelp[] | undefined} */
  reasons: undefined,
  /** The last guard that this page has seen. @type {{revision: number, report?: Api.GuardReport, isDismissed?: boolean} | undefined} */
  guard: undefined,
  /** Since when no node answers, in seconds since 1970. @type {number | undefined} */
  offlineSince: undefined,
};

/**
 * The name of a member, with its id if other members have the same name.
 * @param {Api.MemberStatus} member
 * @param {Api.MemberStatus[]} members
 */
export const memberName = ({ id, name }, members) =>
  members.some((other) => other.name === name && other.id !== id) ? `${name}#${id}` : name;

/** The name of a node. A former member only has its id. @param {number | string} id */
export function nodeName(id) {
  const members = known.cluster?.members ?? [];
  const member = members.find((member) => `${member.id}` === `${id}`);
  return member ? memberName(member, members) : `node ${id}`;
}

/** Has the events "draw", if the data is still right, "query", if the page needs other rows, and "load". */
export const events = new EventTarget();

/** Loads the data of the page again. */
export const reload = () => void events.dispatchEvent(new Event("load"));

/**
 * Wraps a task that reads what the user types, so that each key does not start its own requests. All calls
 * during a run cause one more run. A call resolves when the task has seen the newest input.
 * @param {() => Promise<void>} task
 */
export function coalesce(task) {
  /** @type {Promise<void> | undefined} */
  let running;
  let isOutdated = false;
  async function run() {
    while (isOutdated) {
      isOutdated = false;
      await task();
    }
  }
  return () => {
    isOutdated = true;
    return running ??= run().finally(() => running = undefined);
  };
}

/** A parameter of the URL, or an empty text. @param {string} name */
export const parameter = (name) => new URLSearchParams(location.search).get(name) ?? "";

/** The team to which the session is limited. */
export const ownTeam = () => known.session?.team;

/** The team by which lists are filtered, if it exists. */
export const chosenTeam = () => ownTeam() ?? known.teams.get(parameter("team"))?.name;

/** False if an operation is closed to the user's team. @param {string} operation as "GET /v1/audit" */
export const mayCall = (operation) => !known.session?.closed_operations?.includes(operation);

/** False for the name of an object of another owner, which a team can't read. @param {string} name */
export const mayRead = (name) => !ownTeam() || name.startsWith(`${ownTeam()}.`);

/**
 * The range that `from` and `to` of the URL name, in seconds since 1970. Without `to`, it ends now.
 * @returns {{from_s: number, to_s: number} | undefined}
 */
export function fixedRange() {
  const [from, to] = ["from", "to"].map((name) => Math.floor(Date.parse(parameter(name)) / 1000));
  const to_s = Number.isNaN(to) ? Math.ceil(Date.now() / 1000) : to;
  return from >= 0 && from < to_s ? { from_s: from, to_s } : undefined;
}

/** The length of the time that the user has chosen, as "1h". api.js adds the end of a fixed range. */
export function timeRange() {
  const range = fixedRange();
  return range ? `${range.to_s - range.from_s}s` : parameter("since") || "1h";
}

/** The chosen time as options of `gwctl traffic`. */
export const timeOptions = () =>
  fixedRange() ? { from: parameter("from"), to: parameter("to") } : { since: timeRange() };

/**
 * The address after some changes. Another page keeps only the time.
 * @param {Changes} changes
 */
export function link(changes) {
  const next = new URLSearchParams("page" in changes ? "" : location.search);
  const hasNewTime = "since" in changes || "from" in changes;
  const times = ["since", "from", "to"].map((name) => [name, hasNewTime ? changes[name] : parameter(name)]);
  for (const [name, value] of [...Object.entries(changes), ...times]) {
    if (value) next.set(`${name}`, `${value}`);
    else next.delete(`${name}`);
  }
  return `?${next}`;
}

/** Opens an address of the console. @param {string} address */
export function go(address) {
  history.pushState(null, "", address);
  reload();
}

/**
 * Changes how the page is shown, without a new entry in the history of the browser.
 * @param {Changes} changes
 * @param {"draw" | "query"} need
 */
export function adjust(changes, need) {
  history.replaceState(null, "", link(changes));
  events.dispatchEvent(new Event(need));
}
