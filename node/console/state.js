// What all pages share. The URL has the page, its filter and the time, so that people can share what they see.

/** @import * as Api from "./types.d.ts" */

/** @typedef {Record<string, string | number | undefined>} Changes */

/** The last answers about the user and the cluster. */
export const known = {
  /** @type {Api.Session | undefined} */
  session: undefined,
  /** @type {Api.ClusterStatus | undefined} */
  cluster: undefined,
  /** @type {Api.HistoryReport["unconfirmed"]} */
  unconfirmed: undefined,
};

/** Has the events "draw", if the data is still right, and "load". */
export const events = new EventTarget();

/** Loads the data of the page again. */
export const reload = () => void events.dispatchEvent(new Event("load"));

/** A parameter of the URL, or an empty text. @param {string} name */
export const parameter = (name) => new URLSearchParams(location.search).get(name) ?? "";

/** The time that the user has chosen, as "1h". */
export const timeRange = () => parameter("since") || "1h";

/**
 * The address after some changes. Another page keeps only the time.
 * @param {Changes} changes
 */
export function link(changes) {
  const next = new URLSearchParams("page" in changes ? "" : location.search);
  for (const [name, value] of Object.entries({ ...changes, since: changes.since ?? parameter("since") })) {
    if (value) next.set(name, String(value));
    else next.delete(name);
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
 * @param {"draw" | "load"} need
 */
export function adjust(changes, need) {
  history.replaceState(null, "", link(changes));
  events.dispatchEvent(new Event(need));
}
