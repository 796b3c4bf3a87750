// The history of config changes, and the audit log.

import * as api from "../api.js";
import { card, changeButton, heading, tabs } from "../parts/blocks.js";
import { EVENT } from "../parts/columns.js";
import { h } from "../parts/dom.js";
import { gwctl, time } from "../parts/format.js";
import { isByController, ownerColumn, ownerOfChange, teamFilter } from "../parts/owners.js";
import { problemBadge, titleOf } from "../parts/problems.js";
import { isReverted, verdictCell } from "../parts/rollouts.js";
import { table } from "../parts/table.js";
import { chosenTeam, link, mayCall, parameter } from "../state.js";

const KINDS = { "": "Changes", audit: "Audit log", refused: "Refused requests" };

/** @param {string} kind */
const hasTab = (kind) => !kind || mayCall(kind === "audit" ? "GET /v1/audit" : "GET /v1/audit/refused");

const kind = () => ["audit", "refused"].filter(hasTab).find((kind) => kind === parameter("kind")) ?? "";

export const docs = "docs/recipes/history.md";
export const title = () => "History";
export const command = () =>
  ({ audit: "gwctl audit", refused: "gwctl audit --refused" })[kind()] ??
    gwctl(["history"], { team: chosenTeam() });

export async function load() {
  const list = await ({ audit, refused }[kind()] ?? changes)();
  return () => [
    heading("History", "Who has changed what, and what happened afterwards.", !kind() && teamFilter()),
    tabs("history", KINDS, kind(), hasTab),
    card("", list()),
  ];
}

async function changes() {
  const [history, { problems }] = await Promise.all([
    api.history({ limit: 500, team: chosenTeam() }),
    api.problems(),
  ]);
  const rows = history.items.map((event) => ({
    ...event,
    problem: problems.find(({ revision }) => revision && revision === event.revision),
  }));
  const [revision, when, who, why, changed] = EVENT;
  const since = history.consumers_since;
  return () => [
    !!since && h("p", { class: "inside quiet" }, `The history of consumers begins with revision ${since}.`),
    table({
      label: "Changes",
      rows,
      key: (event) => event.number,
      filter: "orders or who:ana",
      empty: "The history begins with the next change of the config.",
      columns: [
        revision,
        when,
        who,
        { ...why, cell: (event) => event.guard ? [event.message, verdictCell(event)] : event.message },
        ...ownerColumn(ownerOfChange, "owner"),
        changed,
        {
          name: "Problem",
          field: "problem",
          style: "short",
          value: ({ problem }) => problem && titleOf(problem),
          cell: ({ problem }) =>
            problem && h("a", { href: link({ page: "" }), title: titleOf(problem) }, problemBadge(problem)),
        },
        {
          name: "Undo",
          style: "number",
          cell: (event) =>
            !isReverted(event) && !isByController(event) &&
            changeButton("Revert", (forms) => forms.undo("revert", event.revision ?? 0), "small"),
        },
      ],
    }),
  ];
}

async function audit() {
  const { items } = await api.audit();
  const [revision, when, who, ...what] = EVENT;
  return () =>
    table({
      label: "Audit log",
      rows: items,
      key: (event) => event.number,
      filter: "tokens or tool:console",
      empty: "The audit log is empty.",
      columns: [
        when,
        who,
        { name: "Request", field: "request", style: "code", value: (event) => event.request },
        ...what,
        { name: "Tool", field: "tool", style: "short", value: (event) => event.tool },
        { name: "From", field: "from", style: "code", value: (event) => event.address },
        revision,
      ],
    });
}

async function refused() {
  const { items } = await api.refusals();
  return () =>
    table({
      label: "Refused requests",
      rows: items,
      key: (item) => `${item.at_ms} ${item.request}`,
      filter: "who:ana or reason:role",
      empty: "No request was refused.",
      columns: [
        {
          name: "When",
          field: "when",
          style: "short",
          value: (item) => item.at_ms,
          cell: (item) => time(item.at_ms / 1000),
        },
        { name: "Who", field: "who", style: "short", value: (item) => item.author },
        { name: "Request", field: "request", style: "code", value: (item) => item.request },
        {
          name: "Reason",
          field: "reason",
          style: "short",
          value: (item) => item.reason.replaceAll("_", " "),
        },
        { name: "From", field: "from", style: "code", value: (item) => item.address },
      ],
    });
}
