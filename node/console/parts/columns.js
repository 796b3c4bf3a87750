// Columns and cells that several tables have.

import { mayRead } from "../state.js";
import { examplesLink, joined, named, revisionLink } from "./blocks.js";
import { h } from "./dom.js";
import { count, duration, percent, plural, relative, time } from "./format.js";
import { table } from "./table.js";

/** @import * as Api from "../types.d.ts" */
/** @import { Column } from "./table.js" */

/** From this share of errors on, something is wrong. */
export const ERRORS_BAD = 0.01;

/** From this share of 4xx on, hardly any request succeeds. Smaller shares can be normal. */
export const REFUSED_BAD = 0.9;

/** The share of errors, from 0 to 1. @param {{requests: number, errors?: number}} figures */
export const errorShare = ({ requests, errors = 0 }) => errors / Math.max(requests, 1);

/** A share, marked if it is bad. @param {number} share */
export function shareCell(share, isBad = share >= ERRORS_BAD) {
  return h("span", { class: isBad ? "alarm" : share === 0 && "quiet" }, percent(share));
}

/** Name, value and cell by the name of the field. Shares are in percent, as in filters. @satisfies {Record<string, [string, (figures: Api.TrafficRow) => number | undefined, (value: number, figures: Api.TrafficRow) => import("./dom.js").Child]>} */
const FIGURES = {
  requests: ["Requests", (figures) => figures.requests, count],
  "4xx": [
    "4xx",
    ({ requests, client_errors: errors }) =>
      errors === undefined ? undefined : 100 * errorShare({ requests, errors }),
    // Requests without a route or a consumer are expected to get 4xx.
    (value, { keys }) => shareCell(value / 100, value / 100 >= REFUSED_BAD && keys[0] !== "(none)"),
  ],
  errors: ["Errors", (figures) => 100 * errorShare(figures), (value) => shareCell(value / 100)],
  p50: ["p50", (figures) => figures.ms?.p50, duration],
  p99: ["p99", (figures) => figures.ms?.p99, duration],
  average: ["Average", (figures) => figures.average_ms, duration],
  cost: ["Cost", (figures) => figures.cost ?? 0, count],
  last_use: ["Last used", (figures) => figures.last_s, relative],
};

/**
 * Columns about the traffic of a row.
 * @template Row
 * @param {(keyof typeof FIGURES)[]} fields
 * @param {(row: Row) => Api.TrafficRow | undefined} traffic
 * @param {(row: Row) => import("../state.js").Changes} [examples] the filter that finds its failed requests
 * @returns {Column<Row>[]}
 */
export function figures(fields, traffic, examples) {
  return fields.map((field) => {
    const [name, read, format] = FIGURES[field];
    const value = (/** @type {Row} */ row) => {
      const found = traffic(row);
      return found && read(found);
    };
    const cell = (/** @type {Row} */ row) => {
      const [number, found] = [value(row), traffic(row)];
      if (number === undefined || !found) return undefined;
      const status = { "4xx": "4xx", errors: "5xx" }[/** @type {string} */ (field)];
      const content = format(number, found);
      return examples && status && number > 0 ? examplesLink({ ...examples(row), status }, content) : content;
    };
    return {
      name,
      field,
      value,
      cell,
      style: "number",
      isMinor: !["requests", "4xx", "errors"].includes(field),
    };
  });
}

export const NO_REQUESTS = "There were no requests in this period.";

/**
 * A column with a link to the object of a row.
 * @template Row
 * @param {"route" | "consumer" | "upstream"} kind
 * @param {(row: Row) => string} value the name of the object
 * @returns {Column<Row>}
 */
export function nameColumn(kind, value) {
  const name = kind[0].toUpperCase() + kind.slice(1);
  return { name, field: kind, style: "short", value, cell: (row) => named(kind, value(row)) };
}

/**
 * The routes or the consumers of a traffic report. The column "cost" is shown only if a row has a cost.
 * @param {"route" | "consumer"} kind
 * @param {Api.TrafficRow[]} rows
 * @param {(keyof typeof FIGURES)[]} fields
 * @param {{filter?: import("../state.js").Changes, empty?: string}} options `filter` narrows the example requests
 */
export function trafficTable(kind, rows, fields, { filter, empty = NO_REQUESTS }) {
  const key = (/** @type {Api.TrafficRow} */ row) => row.keys[0];
  const subject = nameColumn(kind, key);
  const shown = fields.filter((field) => field !== "cost" || rows.some((row) => row.cost));
  const numbers = figures(
    shown,
    (/** @type {Api.TrafficRow} */ row) => row,
    (row) => ({ ...filter, [kind]: key(row) }),
  );
  return table({ label: `${subject.name}s`, rows, key, empty, columns: [subject, ...numbers] });
}

/** The last change of an object. @type {Column<Api.Item>} */
export const CHANGED = {
  name: "Changed",
  field: "changed",
  style: "number",
  isMinor: true,
  // A team can't open the change of its own definition, which the platform has made.
  cell: ({ name, changed }) => mayRead(name) ? revisionLink(changed, `#${changed}`) : `#${changed}`,
};

/** The objects of an event, as "route orders, upstream orders". @param {Api.Event} event */
export function objectsOf({ objects = [], objects_total }) {
  const first = objects.slice(0, objects_total > 3 ? 2 : 3);
  const more = objects_total - first.length;
  return [
    joined(
      first.map(({ verb, kind, name }) => [
        h("span", { class: "quiet" }, verb && `${verb} `, kind.replace("_", " ")),
        ` ${name}`,
      ]),
    ),
    more > 0 && ` and ${plural(more, "other")}`,
  ];
}

/** The columns of every list of changes. @type {Column<Api.Event>[]} */
export const EVENT = [
  {
    name: "Revision",
    field: "revision",
    style: "short",
    value: (event) => event.revision,
    cell: ({ revision }) => revision ? revisionLink(revision, `#${revision}`) : undefined,
  },
  {
    name: "When",
    field: "when",
    style: "short",
    value: (event) => event.at_ms,
    cell: (event) => time(event.at_ms / 1000),
  },
  { name: "Who", field: "who", style: "short", value: (event) => event.author },
  { name: "Why", field: "why", value: (event) => event.message },
  {
    name: "Changed",
    field: "changed",
    value: (event) => event.objects?.map(({ verb = "", kind, name }) => `${verb} ${kind} ${name}`).join(" "),
    cell: objectsOf,
  },
];
