// Who has changed what, and the audit log.

import * as api from "../api.js";
import { card, changeButton, heading, tabs } from "../parts/blocks.js";
import { ERRORS_BAD, errorShare, EVENT, shareCell } from "../parts/columns.js";
import { time } from "../parts/format.js";
import { table } from "../parts/table.js";
import { parameter, timeRange } from "../state.js";

/** @import * as Api from "../types.d.ts" */

const KINDS = { "": "Changes", audit: "Audit log", refused: "Refused requests" };
/** The time before and after a change whose errors are compared, in seconds. */
const COMPARED_S = 600;

const kind = () => ["audit", "refused"].includes(parameter("kind")) ? parameter("kind") : "";

export const title = () => "History";
export const command = () =>
  ({ audit: "gwctl audit", refused: "gwctl audit --refused" })[kind()] ?? "gwctl history";

export async function load() {
  const list = await ({ audit, refused }[kind()] ?? changes)();
  return () => [
    heading("History", "Who has changed what, and what happened afterwards."),
    tabs("history", KINDS, kind()),
    card("", list()),
  ];
}

/**
 * The share of errors before (-1) or after (1) a change. The step of the change belongs to neither side.
 * @param {Api.TrafficSeries} series
 * @param {Api.Event} event
 * @param {-1 | 1} side
 */
function errorsAround({ points, step_s }, event, side) {
  const step = Math.floor(event.at_ms / 1000 / step_s) * step_s;
  const isNear = (/** @type {number} */ distance) => distance > 0 && distance <= Math.max(COMPARED_S, step_s);
  const near = points.filter((point) => isNear(side * (point.from_s - step)));
  const sum = (/** @type {"requests" | "errors"} */ name) =>
    near.reduce((sum, point) => sum + point[name], 0);
  return near.length ? errorShare({ requests: sum("requests"), errors: sum("errors") }) : undefined;
}

async function changes() {
  const [history, series] = await Promise.all([
    api.history({ limit: 500 }),
    api.series({ since: timeRange() }),
  ]);
  const rows = history.items.map((event) => ({
    ...event,
    before: errorsAround(series, event, -1),
    after: errorsAround(series, event, 1),
  }));
  return () =>
    table({
      label: "Changes",
      rows,
      key: (event) => event.number,
      filter: "orders or who:ana",
      empty: "The history begins with the next change of the config.",
      columns: [
        ...EVENT,
        {
          name: "Errors before",
          field: "before",
          style: "number",
          value: ({ before }) => before && before * 100,
          cell: ({ before }) => before === undefined ? undefined : shareCell(before, false),
        },
        {
          name: "Errors after",
          field: "after",
          style: "number",
          value: ({ after }) => after && after * 100,
          cell: ({ before = 1, after }) =>
            after === undefined ? undefined : shareCell(after, after >= before + ERRORS_BAD),
        },
        {
          name: "Undo",
          style: "number",
          cell: ({ revision = 0 }) =>
            changeButton("Revert", (forms) => forms.undo("revert", revision), "small"),
        },
      ],
    });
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
