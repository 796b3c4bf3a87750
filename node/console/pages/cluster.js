// The nodes of the cluster.

import * as api from "../api.js";
import { badge, card, copyable, heading, named } from "../parts/blocks.js";
import { figures } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { plural, relative } from "../parts/format.js";
import { known, mayCall, nodeName, timeRange } from "../state.js";
import { tableCard } from "../parts/table.js";

/** @import * as Api from "../types.d.ts" */
/** @import { Column } from "../parts/table.js" */

/** @type {Column<Api.MemberStatus>} */
const FLOATING_IPS = {
  name: "Floating IPs",
  field: "floating_ips",
  style: "code",
  value: (member) => member.floating_ips.join(", ") || undefined,
};

/** @type {Column<Api.MemberStatus>} */
const CERTIFICATE = {
  name: "Certificate expires",
  field: "certificate",
  style: "number",
  value: (member) => member.certificate_expires_at_ms ?? undefined,
  cell: ({ certificate_expires_at_ms: at }) => at && relative(at / 1000),
};

/** True if a node can't renew its own certificate. @param {Api.FoundProblem} problem */
const isFailedRenewal = ({ problem, subject }) => problem === "CertificateEnds" && !subject;

export const docs = "docs/recipes/nodes.md";
export const title = () => "Cluster";
export const command = () => "gwctl cluster status";

/** @param {Api.ClusterStatus | undefined} cluster */
function describe(cluster) {
  if (!cluster?.quorum) return "No majority of the voters is reachable.";
  if (cluster.tolerates === 0) return "If one more voter fails, the config can no longer be changed.";
  if (cluster.tolerates_zone === false) return "The loss of one zone can stop changes of the config.";
  return `The config can still be changed if ${plural(cluster.tolerates, "voter fails", "voters fail")}.`;
}

/** @param {Api.MemberStatus} member */
export const healthBadge = ({ health }) =>
  badge(health === "healthy" ? "good" : health === "stopped" ? "plain" : "bad", health);

export async function load() {
  const { rows } = await api.traffic({ by: "node", since: timeRange(), limit: 1000 });
  const trafficOf = (/** @type {Api.MemberStatus} */ member) =>
    rows.find((row) => row.keys[0] === String(member.id));
  return () => [
    heading("Cluster", describe(known.cluster)),
    tableCard("", {
      label: "Nodes",
      rows: known.cluster?.members ?? [],
      key: (member) => member.id,
      filter: "role:voter or errors>1",
      empty: "This node is not in a cluster.",
      columns: [
        {
          name: "Node",
          field: "name",
          style: "short",
          value: (member) => member.name,
          cell: ({ id }) => named("node", nodeName(id)),
        },
        {
          name: "State",
          field: "state",
          value: (member) => member.health,
          cell: (
            member,
          ) => [healthBadge(member), member.problem && h("div", { class: "quiet" }, member.problem)],
        },
        { name: "Role", field: "role", style: "short", value: (member) => member.role },
        { name: "Zone", field: "zone", style: "short", value: (member) => member.zone },
        { name: "Address", field: "address", style: "code", value: (member) => member.address },
        ...(known.cluster?.members.some((member) => member.floating_ips.length) ? [FLOATING_IPS] : []),
        {
          name: "Version",
          field: "version",
          style: "short",
          value: (member) => member.version || undefined,
        },
        {
          name: "Revision",
          field: "revision",
          style: "number",
          value: (member) => member.installed ?? undefined,
        },
        ...figures(["requests", "errors", "p99"], trafficOf),
        ...(known.problems.some(isFailedRenewal) ? [CERTIFICATE] : []),
      ],
    }),
    mayCall("POST /v1/cluster/tokens") && card(
      "Add a node",
      h(
        "div",
        { class: "inside stack" },
        h("p", {}, "This prints a command. Run that command on the new machine."),
        copyable("gwctl cluster token create"),
      ),
    ),
  ];
}
