// The details of one failed or refused request.

import * as api from "../api.js";
import {
  badge,
  blockButton,
  card,
  heading,
  legend,
  named,
  notice,
  revisionLink,
  withCode,
} from "../parts/blocks.js";
import { h } from "../parts/dom.js";
import { count, duration, gwctl, relative, sentence } from "../parts/format.js";
import { table } from "../parts/table.js";
import { known, link, ownTeam, parameter } from "../state.js";

/** @import * as Api from "../types.d.ts" */
/** @import { Child } from "../parts/dom.js" */

/** The reasons for which the firewall has findings. */
const FIREWALL_REASONS = ["attack_found", "leak_found"];

export const docs = "docs/reference/monitoring.md";
export const title = () => `Request ${parameter("name")}`;
export const command = () => gwctl(["request", parameter("name")]);

export async function load() {
  const found = await api.failedRequest(parameter("name")).catch((error) => {
    if (error instanceof api.Failure && error.status === 404) return error;
    throw error;
  });
  const isAttack = !(found instanceof Error) &&
    found.items.some(({ reason = "" }) => FIREWALL_REASONS.includes(reason));
  // The firewall may have dropped its findings already.
  const attacks = isAttack && await api.attacks(parameter("name")).catch(() => undefined);
  return () => [
    heading("Request", parameter("name")),
    found instanceof Error ? notice("warn", sentence(found.message)) : found.items.map(details),
    attacks && card("Findings of the firewall", findingTable(Object.values(attacks.nodes).flat())),
  ];
}

/** The method and the URL, with at most `length` characters. @param {Api.FailedRequest} request */
export function requestLine({ method, url }, length = Infinity) {
  const line = method ? `${method} ${url ?? ""}` : "(invalid request head)";
  return line.length > length ? `${line.slice(0, length)}…` : line;
}

/** The status with the gRPC status and the reason. @param {Api.FailedRequest} request */
export function status({ status, grpc_status, reason }) {
  const grpc = grpc_status ? ` grpc-status ${grpc_status}` : "";
  return h("span", {}, badge(status >= 500 ? "bad" : "warn", `${status}${grpc}`), " ", reason);
}

/** The client's address, with a button that blocks it. @param {Api.FailedRequest} request */
export function clientAddress({ client, reason }) {
  const button = reason !== "address_blocked" && blockButton(client);
  return [client, button && [" ", button]];
}

/** @param {Api.FailedRequest} request */
function details(request) {
  const { route = "(none)", consumer, reason, policy, attempts, method, url } = request;
  const node = known.cluster?.members.find((member) => member.id === request.node_id);
  const source = attempts.length ? "from the target" : "from the route or a policy";
  // The revision may be a change of another owner.
  const revision = ownTeam() ? `revision ${request.revision}` : revisionLink(request.revision);
  const similar = link({ page: "requests", route, reason: reason ?? "(target)", status: request.status });
  /** @type {[string, Child][]} */
  const facts = [
    ["Ids", request.other_ids && [request.request_id, ...request.other_ids].join(", ")],
    ["Time", `${new Date(request.at_ms).toLocaleString()}, ${relative(request.at_ms / 1000)}`],
    ["Node", [node?.name ?? `${request.node_id}`, ", with ", revision]],
    ["Request", h("code", {}, requestLine(request))],
    ["Route", named("route", route)],
    ["Caller", [consumer && [named("consumer", consumer), ", from "], clientAddress(request)]],
    ["Upstream", request.upstream && named("upstream", request.upstream)],
    ["Status", [status(request), !reason && source]],
    ["Refused by", policy && named("policy", policy)],
    ["Cause", request.cause && withCode(request.cause)],
    ["Took", duration(request.duration_ms)],
    ["Bodies", `${count(request.bytes_in)} bytes in, ${count(request.bytes_out)} bytes out`],
    ["See also", [
      h("a", { href: similar }, "Similar requests"),
      url?.startsWith("http") && [", ", h("a", { href: link({ page: "explain", method, url }) }, "Explain")],
    ]],
  ];
  const shown = facts.filter(([, value]) => value);
  return [
    card(
      "",
      h(
        "dl",
        { class: "request-facts" },
        shown.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]),
      ),
      legend([reason, ...attempts.map((attempt) => attempt.reason)]),
    ),
    attempts.length > 0 && card("Attempts", attemptTable(attempts)),
  ];
}

/** @param {Api.AttackReport[]} reports */
function findingTable(reports) {
  const rows = reports.flatMap(({ policy, findings }) => findings.map((finding) => ({ ...finding, policy })));
  return table({
    label: "Findings",
    rows,
    key: (row) => rows.indexOf(row),
    columns: [
      { name: "Rule", cell: (row) => [h("span", { class: "quiet" }, row.rule), " ", row.message] },
      { name: "Field", cell: (row) => row.target ? h("code", {}, row.target) : "the whole request" },
      { name: "Value", cell: (row) => h("code", {}, row.value) },
      { name: "Policy", cell: (row) => named("policy", row.policy) },
      { name: "Score", style: "number", value: (row) => row.score },
    ],
  });
}

/** @param {Api.RequestAttempt[]} attempts */
function attemptTable(attempts) {
  return table({
    label: "Attempts",
    rows: attempts.map((attempt, at) => ({ ...attempt, number: at + 1 })),
    key: (row) => row.number,
    columns: [
      { name: "Attempt", style: "short", value: (row) => row.step ? `step ${row.step}` : row.number },
      { name: "Upstream", cell: (row) => named("upstream", row.upstream) },
      { name: "Target", style: "code", value: (row) => row.target },
      { name: "After", style: "number", cell: (row) => duration(row.start_ms) },
      { name: "Took", style: "number", cell: (row) => duration(row.duration_ms) },
      { name: "Result", value: (row) => [row.status, row.reason].join(" ").trim() || "no response" },
    ],
  });
}
