// How much of their rate limits and quotas consumers have used.

import * as api from "../api.js";
import { meter } from "./blocks.js";
import { h } from "./dom.js";

/** From this share on, a limit is nearly used up. */
export const NEAR = 0.8;

/** @typedef {{policy: string, used: number, allowed: number, period: string, share: number}} Limit */

/** @type {Record<string, string | undefined>} */
const PERIODS = { "1s": "a second", "1m": "a minute", "1h": "an hour", "1d": "a day" };

/**
 * Returns a function that lists the limits of a consumer, the fullest first.
 * @param {{consumer?: string, consumers?: string}} only whose limits are needed
 */
export async function loadLimits(only) {
  const [limits, quotas] = await Promise.all([api.limits(only), api.quotas(only)]);
  const all = [
    ...limits.items.map((item) => ({
      ...item,
      // `admitted` begins at 0 in each window, but the window before it still counts.
      used: item.requests - item.remaining,
      period: PERIODS[item.per] ?? `in ${item.per}`,
    })),
    ...quotas.items.filter((item) => !item.over).map((item) => ({ ...item, period: "in this period" })),
  ].map(({ policy, by, used, requests, counts_tokens, period }) => ({
    policy: policy ?? "",
    by,
    used,
    allowed: requests,
    period: counts_tokens ? `tokens ${period}` : period,
    share: used / Math.max(requests, 1),
  }));
  const byCaller = Map.groupBy(all.sort((one, other) => other.share - one.share), (limit) => limit.by);
  return /** @type {(consumer: string) => Limit[]} */ ((consumer) =>
    byCaller.get(`consumer ${consumer}`) ?? []);
}

/** @param {Limit} limit */
export function usage({ share }) {
  return h(
    "span",
    { class: "usage" },
    meter(share, share >= NEAR ? "bad" : "plain"),
    h("span", { class: share >= NEAR && "alarm" }, `${Math.round(share * 100)}\u00a0%`),
  );
}
