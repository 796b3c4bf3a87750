// The switches that are on: maintenances, blocked addresses and consumers, and drains.

import * as api from "../api.js";
import { blockButton, changeButton, heading, mayBlock, named } from "../parts/blocks.js";
import { count, gwctl, relative } from "../parts/format.js";
import { ownerColumn, PLATFORM } from "../parts/owners.js";
import { tableCard } from "../parts/table.js";
import { ownTeam } from "../state.js";

/** @import * as Api from "../types.d.ts" */

/** Finds the address in the `by` of a limit, as in "network 2001:db8::/64, consumer acme". */
const COUNTED_ADDRESS = /^(?:address|network) ([\da-f.:/]+)(?:,|$)/;

export const docs = "docs/reference/switches.md";
export const title = () => "Switches";
export const command = () => gwctl([mayBlock() ? "block" : "maintenance", "list"], { team: ownTeam() });

export async function load() {
  const [switches, limits] = await Promise.all([api.switches(), mayBlock() && api.limits()]);
  return () => [
    heading(
      "Switches",
      "They work at once, also during a freeze. No document or revert ends them.",
      changeButton("Start a maintenance", (forms) => forms.startMaintenance(), "", true),
      mayBlock() && changeButton("Block addresses", (forms) => forms.addBlock(), "primary", true),
    ),
    maintenances(switches.maintenances),
    limits && [blocks(switches.blocks), refusedAddresses(limits.items, switches.blocks)],
    tableCard("Blocked consumers", {
      label: "Consumers",
      rows: switches.consumers,
      key: (name) => name,
      empty: "No consumer is blocked.",
      columns: [{ name: "Consumer", cell: (name) => named("consumer", name) }],
    }),
    tableCard("Drained targets", {
      label: "Drains",
      rows: switches.drains,
      key: (row) => `${row.upstream} ${row.target}`,
      empty: "No target is drained.",
      columns: [
        { name: "Upstream", cell: (row) => named("upstream", row.upstream) },
        { name: "Target", style: "code", value: (row) => row.target },
      ],
    }),
  ];
}

/** @type {import("../parts/table.js").Column<{by: string, reason: string, since_ms: number}>[]} */
const CAUSE = [
  { name: "Reason", value: (row) => row.reason || undefined },
  { name: "By", isMinor: true, value: (row) => row.by || undefined },
  {
    name: "Since",
    field: "since",
    style: "short",
    value: (row) => row.since_ms,
    cell: (row) => relative(row.since_ms / 1000),
  },
];

/** @param {Api.ListedMaintenance[]} rows */
function maintenances(rows) {
  // A team can't stop a maintenance of the platform.
  const stop = (/** @type {Api.ListedMaintenance} */ row) =>
    (!ownTeam() || row.team) && changeButton("Stop", (forms) => forms.stopMaintenance(row), "small", true);
  return tableCard("Maintenances", {
    label: "Maintenances",
    rows,
    key: (row) => [row.team, row.host, row.route].join(" "),
    empty: "No host or route is in maintenance.",
    columns: [
      { name: "Host or route", cell: (row) => row.route ? named("route", row.route) : row.host },
      ...ownerColumn((/** @type {Api.ListedMaintenance} */ row) => row.team ?? PLATFORM),
      { name: "Except", style: "code", value: (row) => row.except.join(", ") || undefined },
      ...CAUSE,
      { name: "Action", style: "number", cell: stop },
    ],
  });
}

/** @param {Api.ListedBlock[]} rows */
const blocks = (rows) =>
  tableCard("Blocked addresses", {
    label: "Blocks",
    rows,
    key: (row) => row.network,
    filter: "203.0.113",
    order: "-since",
    empty: "No address is blocked.",
    columns: [
      { name: "Address", field: "address", style: "code", value: (row) => row.network },
      ...CAUSE,
      { name: "Ends", style: "short", cell: (row) => row.until_ms ? relative(row.until_ms / 1000) : "never" },
      {
        name: "Action",
        style: "number",
        cell: (row) => changeButton("Unblock", (forms) => forms.deleteBlock(row.network), "small", true),
      },
    ],
  });

/** The addresses that a limit or a ban refuses. @param {Api.LimitReportItem[]} limits @param {Api.ListedBlock[]} blocks */
function refusedAddresses(limits, blocks) {
  const blocked = new Set(blocks.map((block) => block.network));
  const rows = limits.flatMap((limit) => {
    const address = limit.by.match(COUNTED_ADDRESS)?.[1];
    return address && limit.remaining === 0 && !blocked.has(address) ? [{ ...limit, address }] : [];
  });
  return tableCard("Addresses at a limit", {
    label: "Limits",
    rows,
    key: (row) => `${row.key} ${row.limit}`,
    empty: "No address has used up a rate limit.",
    columns: [
      { name: "Address", style: "code", value: (row) => row.address },
      { name: "Policy", cell: (row) => row.policy && named("policy", row.policy) },
      { name: "Limit", style: "short", cell: (row) => `${count(row.requests)} in ${row.per}` },
      { name: "Action", style: "number", cell: (row) => blockButton(row.address) },
    ],
  });
}
