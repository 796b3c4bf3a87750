// A function for each operation of the admin API. All addresses are relative, because gwctl serves the page
// below a path that nobody can guess.

import { fixedRange, ownTeam } from "./state.js";

/** @import * as Api from "./types.d.ts" */

/** @typedef {Record<string, string | number | boolean | null | undefined>} Query */
/** @typedef {{message?: string, confirm_within?: string, guard?: string, one_node_first?: boolean, unprotect?: string, base?: number}} WriteOptions `base` is the revision that the user has seen. */

/** The last answers with an ETag, by their addresses. @type {Map<string, {tag: string, answer: unknown}>} */
const cached = new Map();
const CACHED_MAX = 50;
/** Without a limit, old numbers would look new for as long as a node hangs. */
const TIMEOUT_MS = 20_000;
/** The cookie of a session is only valid with this header. Unlike the cookie, other ports never get it. */
const SESSION_KEY = "x-phalanx-session-key";

/** Browsers that refuse cookies also refuse the storage. `gwctl console` needs neither. */
function storage() {
  try {
    return globalThis.localStorage;
  } catch {
    return undefined;
  }
}

/** The ids of the nodes whose part was missing in an answer. @type {Set<number>} */
export const silentNodes = new Set();

/** A request that has failed. The status is 0 if there was no response. */
export class Failure extends Error {
  /**
   * @param {string} message
   * @param {number} status
   * @param {{path: string, message: string}[]} violations
   * @param {string[]} unprotect the names that confirm a refused loss of protection, if the user may confirm it
   */
  constructor(message, status = 0, violations = [], unprotect = []) {
    super(message);
    this.status = status;
    this.violations = violations;
    this.unprotect = unprotect;
  }
}

/**
 * @param {string} method
 * @param {string} path
 * @param {{query?: Query, body?: unknown, headers?: Record<string, string>}} options
 */
async function request(method, path, { query = {}, body, headers = {} } = {}) {
  // `gwctl console --team` adds this parameter itself, and the token of a team needs none.
  if (ownTeam()) query = { ...query, team: undefined };
  const given = Object.entries(query).filter(([, value]) => value).map(([name, value]) => [name, `${value}`]);
  const address = `../v1/${path}${given.length ? "?" : ""}${new URLSearchParams(given)}`;
  const earlier = method === "GET" ? cached.get(address) : undefined;
  if (earlier) headers["if-none-match"] = earlier.tag;
  if (body) headers["content-type"] = "application/json";
  const key = storage()?.getItem(SESSION_KEY);
  if (key) headers[SESSION_KEY] = key;
  let response, text;
  try {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    response = await fetch(address, {
      method,
      headers,
      body: JSON.stringify(body),
      cache: "no-store",
      signal,
    });
    text = await response.text();
  } catch {
    throw new Failure("The node does not answer.");
  }
  const newKey = response.headers.get(SESSION_KEY);
  if (newKey) storage()?.setItem(SESSION_KEY, newKey);
  if (response.status === 304 && earlier) return earlier.answer;
  const answer = response.headers.get("content-type")?.includes("json") ? JSON.parse(text) : undefined;
  if (!response.ok) {
    const reason = answer?.detail ?? (text || `The node has answered with ${response.status}.`);
    throw new Failure(reason, response.status, answer?.violations, answer?.unprotect);
  }
  for (const node of answer?.silent ?? []) silentNodes.add(node);
  const tag = response.headers.get("etag");
  if (tag && method === "GET") {
    if (cached.size >= CACHED_MAX) cached.clear();
    cached.set(address, { tag, answer });
  }
  return answer;
}

/** @param {string} path @param {Query} [query] */
const get = (path, query) => request("GET", path, { query });

/**
 * @param {string} method
 * @param {string} path
 * @param {unknown} body
 * @param {WriteOptions & Query} options
 * @returns {Promise<Api.WriteResult>}
 */
function write(method, path, body, { base, ...query } = {}) {
  return request(method, path, {
    query,
    body,
    headers: base === undefined ? {} : { "if-match": `"${base}"` },
  });
}

const segment = encodeURIComponent;

/** @returns {Promise<Api.Session | undefined>} */
export const session = () => get("session");

/** @returns {Promise<Api.LoginProviders>} */
export const loginProviders = () => get("login");

/** @param {Record<string, string>} body @returns {Promise<Api.NewLogin>} */
export const redeemCode = (body) => request("POST", "login", { body });

/** Begins a session. @param {string} token */
export async function logIn(token) {
  await request("POST", "session", { headers: { authorization: `Bearer ${token}` } });
  if (!await session()) throw new Error("The browser has refused the cookie of the session.");
}

/** Ends the session, and deletes its token if that came from single sign-on. */
export async function logOut() {
  // Without a quorum the token stays until it expires, but this browser must still forget it.
  await request("DELETE", "login").catch(() => undefined);
  storage()?.removeItem(SESSION_KEY);
  return request("DELETE", "session");
}

/** @returns {Promise<Api.ClusterStatus>} */
export const cluster = () => get("cluster");

/** @type {Promise<Api.ProblemReport> | undefined} */
let pendingProblems;

/** A page and its head share one request, because it runs the checks of all nodes. @returns {Promise<Api.ProblemReport>} */
export const problems = () => pendingProblems ??= get("problems").finally(() => pendingProblems = undefined);

/** @param {string} route */
export const acceptTraffic = (route) => request("POST", `problems/${segment(route)}/accept`);

/** @param {string} [upstream] @param {string} [team] @returns {Promise<Api.TargetHealthReport>} */
export const targets = (upstream, team) => get("health/targets", { upstream, team });

/** @param {Query} query @returns {Promise<Api.FailedRequests>} */
export const failedRequests = (query) => get("requests", query);

/** @param {"drain" | "undrain"} verb @param {string} upstream @param {string} target @param {string} message */
export const drain = (verb, upstream, target, message) =>
  request("POST", `upstreams/${segment(upstream)}/${verb}`, { query: { message }, body: { target } });

/** @returns {Promise<Api.SwitchList>} */
export const switches = () => get("switches");

/**
 * @param {"blocks/add" | "blocks/delete" | "maintenance/start" | "maintenance/stop"} path
 * @param {object} body
 * @param {{message: string, team?: string}} query
 * @returns {Promise<Api.SwitchResult>}
 */
export const changeSwitch = (path, body, query) => request("POST", path, { body, query });

/** @returns {Promise<Api.ReasonHelpList>} */
export const reasons = () => get("reasons");

/** @param {string} id @returns {Promise<Api.FailedRequests>} */
export const failedRequest = (id) => get(`requests/${segment(id)}`);

/** @param {Query} [query] @returns {Promise<Api.LimitReport>} */
export const limits = (query) => get("limits", { limit: 1000, ...query });

/** @param {Query} query @returns {Promise<Api.QuotaReport>} */
export const quotas = (query) => get("usage", { limit: 1000, ...query });

/** @param {Query} query @returns {Promise<Api.TrafficReport>} */
export const traffic = (query) => get("traffic", { ...fixedRange(), ...query });

/** @param {Query} query @returns {Promise<Api.AdmittedReport>} */
export const bill = (query) => get("traffic/admitted", query);

/** @param {Query} query @returns {Promise<Api.TrafficSeries>} */
export const series = (query) => get("traffic/series", { ...fixedRange(), ...query });

/** @param {number} revision @returns {Promise<Api.TrafficComparison>} */
export const comparison = (revision) => get("traffic/compare", { revision });

/**
 * @template {keyof Api.Specs} Kind
 * @param {Kind} kind
 * @param {Query} query
 * @returns {Promise<Api.Items<Api.Specs[Kind]>>}
 */
export const list = (kind, query) => get(kind, { to_s: query.traffic && fixedRange()?.to_s, ...query });

/**
 * @template {keyof Api.Specs} Kind
 * @param {Kind} kind
 * @param {string} name
 * @returns {Promise<Api.Item<Api.Specs[Kind]>>}
 */
export const object = (kind, name) => get(`${kind}/${segment(name)}`);

/** @param {string} site @returns {Promise<Api.ListedFiles>} */
export const siteFiles = (site) => get(`files/sites/${segment(site)}`);

/** @param {Query} query @returns {Promise<Api.HistoryReport>} */
export const history = (query) => get("history", query);

/** @param {number} revision @returns {Promise<Api.ChangeReport>} */
export const change = (revision) => get(`history/${revision}`);

/** @returns {Promise<Api.AuditReport>} */
export const audit = () => get("audit", { limit: 500 });

/** @returns {Promise<Api.RefusalReport>} */
export const refusals = () => get("audit/refused", { limit: 500 });

/** @param {{method: string, url: string, headers: string[][], body?: string}} body @returns {Promise<Api.Explanation>} */
export const explain = (body) => request("POST", "explain", { body });

/** Without options, nothing is changed. @param {string} document @param {string} [team] @param {WriteOptions} [options] */
export const apply = (document, team, options) =>
  write("POST", "apply", { document, dry_run: !options }, { ...options, team });

/** Without options, nothing is changed. @param {"revert" | "rollback"} how @param {number} revision @param {string} [team] @param {WriteOptions} [options] */
export const undo = (how, revision, team, options) =>
  write("POST", how, { revision, dry_run: !options }, { ...options, team });

/** @param {number} revision */
export const confirm = (revision) => request("POST", "confirm", { body: { revision } });

/** @returns {Promise<Api.RolloutStatus>} */
export const rollouts = () => get("rollouts");

/** @param {"promote" | "abort" | "restart"} verb @param {string} route @param {string} message @returns {Promise<Api.CanaryStatus>} */
export const steerCanary = (verb, route, message) =>
  request("POST", `rollouts/${segment(route)}/${verb}`, { query: { message } });

/** @param {string} kind @param {string} name @param {object} spec @param {WriteOptions} options */
export const put = (kind, name, spec, options) => write("PUT", `${kind}/${segment(name)}`, spec, options);

/** A consumer loses its keys. Without options, nothing is changed. @param {string} kind @param {string} name @param {WriteOptions} [options] */
export function remove(kind, name, options) {
  const query = { ...options, with_keys: kind === "consumers", dry_run: !options };
  return write("DELETE", `${kind}/${segment(name)}`, undefined, query);
}

/** The JSON schemas of the config, by name. @returns {Promise<Record<string, Api.JsonSchema>>} */
export const schemas = async () => (await get("../openapi.json")).components.schemas;

/** The types of policies that the user may add. @returns {Promise<string[]>} */
export const policyTypes = async () => (await get("policy-types")).items;

/** @param {string} [policy] @returns {Promise<Api.PolicyStatsReport>} */
export const policyStats = (policy) => get("policy-stats", { policy });

/** @param {string} policy @returns {Promise<Api.SuggestedExceptions>} */
export const findings = (policy) => get("waf/exceptions", { policy });

/** @param {string} id of a request @returns {Promise<Api.AttackReports>} */
export const attacks = (id) => get(`waf/requests/${segment(id)}`);

/** @param {string} policy @returns {Promise<Api.CacheReport>} */
export const cache = (policy) => get("cache", { policy });

/** @param {object} body @param {string} message @returns {Promise<Api.PurgeResult>} */
export const purge = (body, message) =>
  request("POST", "cache/purge", { body, query: { message, wait: "all" } });

/** @param {string} name @returns {Promise<Api.RenewalStatus>} */
export const renewal = (name) => get(`certificates/${segment(name)}/renewal`);

/** @param {string} name @param {string} message */
export const renew = (name, message) =>
  request("POST", `certificates/${segment(name)}/renew`, { query: { message } });

/** @param {"tokens" | "cluster/tokens"} path @returns {Promise<Api.TokenInfoList>} */
export const tokens = (path) => get(path);

/** @param {{consumer: string, label: string, ttl?: string}} key @param {WriteOptions} options */
export const issueKey = (key, options) => write("POST", "keys", key, options);

/** @param {string} id @param {string} overlap @param {WriteOptions} options */
export const rotateKey = (id, overlap, options) =>
  write("POST", `keys/${segment(id)}/rotate`, { overlap }, options);
