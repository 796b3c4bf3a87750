// A table whose columns can be sorted and filtered. Large tables leave both to the node.

import { adjust, parameter } from "../state.js";
import { card, icon } from "./blocks.js";
import { h } from "./dom.js";
import { count } from "./format.js";

/** @import { Child } from "./dom.js" */

/** The rows that are shown at first, and that "Show more" adds. */
const ROWS = 50;
/** More rows would make the page slow, and nobody reads them. */
const ROWS_MAX = 300;

/**
 * `field` is the name of the column in filters and in the URL. `value` is sorted and filtered, and is also
 * shown if there is no `cell`. Each `div` in a "clipped" cell is cut to one line. Such cells
 * get the width that other columns leave. Phones hide a column that `isMinor`.
 * @template Row
 * @typedef {{
 *   name: string,
 *   field?: string,
 *   value?: (row: Row) => string | number | undefined,
 *   cell?: (row: Row) => Child,
 *   style?: "number" | "code" | "short" | "clipped",
 *   isMinor?: boolean,
 * }} Column
 */

const limit = (name = "rows") => Math.min(Number(parameter(name)) || ROWS, ROWS_MAX);

/** The parameters with which a node filters and sorts the main table of a page. @param {string} order the default */
export const search = (order = "") => ({
  q: parameter("q"),
  sort: parameter("sort") || order,
  limit: limit(),
});

/**
 * Filters and sorts rows by the same rules as a node: all words must fit, and a word can name a column, as
 * `host:api`, `state=ejected` or `errors>1`. `sort` is a field, with `-` if the largest comes first.
 * @template Row
 * @param {Row[]} rows
 * @param {Column<Row>[]} columns
 * @param {string} filter
 * @param {string} sort
 */
export function arrange(rows, columns, filter, sort) {
  const valueOf = (/** @type {string | undefined} */ field) =>
    field && columns.find((column) => column.field === field)?.value;
  const conditions = filter.toLowerCase().split(/\s+/).filter((word) => word).map((word) => {
    const [, field, sign, wanted] = word.match(/^(\w+)([:=<>])(.*)$/) ?? [];
    const value = valueOf(field);
    return (/** @type {Row} */ row) => {
      if (!value) {
        return columns.some((column) =>
          column.style !== "number" && `${column.value?.(row) ?? ""}`.toLowerCase().includes(word)
        );
      }
      const text = `${value(row) ?? ""}`.toLowerCase();
      if (sign === ":") return text.includes(wanted);
      if (sign === "=") return wanted.split(",").includes(text);
      return sign === ">" ? Number(text) > Number(wanted) : Number(text) < Number(wanted);
    };
  });
  const found = rows.filter((row) => conditions.every((fits) => fits(row)));
  const [value, direction] = [valueOf(sort.replace(/^-/, "")), sort.startsWith("-") ? -1 : 1];
  if (!value) return found;
  return found.sort((one, other) => {
    const [first, second] = [value(one) ?? "", value(other) ?? ""];
    return direction * (first < second ? -1 : first > second ? 1 : 0);
  });
}

/**
 * The main table of a page has a `filter`: the example in its search field. `total` says that the node has
 * filtered and sorted the rows, and has found so many. `order` is the default of the parameter `sort`.
 * @template Row
 * @typedef {{
 *   label: string,
 *   rows: Row[],
 *   columns: Column<Row>[],
 *   key: (row: Row) => string | number,
 *   empty?: Child,
 *   filter?: string,
 *   total?: number,
 *   order?: string,
 * }} Options
 */

/**
 * @template Row
 * @param {Options<Row>} options
 */
export function table({ label, rows, columns, key, empty, filter, total, order = "" }) {
  const prefix = filter ? "" : `${label.toLowerCase().replaceAll(" ", "_")}_`;
  const [words, sort, shown] = [
    filter ? parameter("q") : "",
    parameter(`${prefix}sort`) || order,
    limit(`${prefix}rows`),
  ];
  const need = total === undefined ? "draw" : "query";
  const found = total === undefined ? arrange(rows, columns, words, sort) : rows;
  const [all, visible] = [total ?? found.length, found.slice(0, shown)];
  // A phone has room for a name and three numbers, or for three columns of any kind.
  const major = columns.filter((column) => !column.isMinor);
  const isWide = major.length > (major.slice(1).every((column) => column.style === "number") ? 4 : 3);
  const type = (/** @type {Event} */ event) =>
    adjust({ q: /** @type {HTMLInputElement} */ (event.target).value, rows: undefined }, need);
  /** @param {Row} row @param {Column<Row>} column */
  function cell(row, { name, cell, value, style, isMinor }) {
    const content = (cell ?? value)?.(row);
    const isEmpty = content === undefined || content === null || content === false;
    return h(
      "td",
      { class: style, "data-name": name, "data-empty": isEmpty, "data-minor": isMinor },
      isEmpty ? h("span", { class: "quiet" }, "–") : content,
    );
  }
  return h(
    "div",
    { class: "table" },
    filter &&
      h(
        "div",
        { class: "filter" },
        h(
          "label",
          {},
          icon("search"),
          h("input", {
            type: "search",
            placeholder: `Filter, e.g. ${filter}`,
            "aria-label": `Filter ${label}`,
            value: words,
            oninput: type,
            spellcheck: "false",
          }),
        ),
        h(
          "span",
          { class: "quiet", role: "status" },
          all > visible.length ? `${visible.length} of ${count(all)}` : `${count(all)} total`,
        ),
      ),
    visible.length === 0 ? h("p", { class: "empty" }, words ? "No rows match the filter." : empty) : h(
      "div",
      { class: "scroll", tabindex: 0, role: "group", "aria-label": label },
      h(
        "table",
        { class: isWide && "wide" },
        h(
          "thead",
          {},
          h(
            "tr",
            {},
            columns.map((column) => head(column, sort, (sort) => adjust({ [`${prefix}sort`]: sort }, need))),
          ),
        ),
        h(
          "tbody",
          {},
          visible.map((row) => h("tr", { "data-key": key(row) }, columns.map((column) => cell(row, column)))),
        ),
      ),
    ),
    all > visible.length && h(
      "p",
      { class: "empty" },
      shown < ROWS_MAX
        ? h("button", { onclick: () => adjust({ [`${prefix}rows`]: shown + ROWS }, need) }, "Show more")
        : `${count(all - visible.length)} more rows are not shown. Sort or filter to find them.`,
    ),
  );
}

/**
 * A card with only a table.
 * @template Row
 * @param {string} title
 * @param {Options<Row>} options
 */
export const tableCard = (title, options) => card(title, table(options));

/**
 * @param {Omit<Column<never>, "value" | "cell">} column
 * @param {string} sort
 * @param {(sort: string) => void} sortBy
 */
function head({ name, field, style, isMinor }, sort, sortBy) {
  const order = sort === field ? "ascending" : sort === `-${field}` ? "descending" : undefined;
  // Numbers begin with the largest.
  const next = (order ? order === "ascending" : style === "number") ? `-${field}` : `${field}`;
  const content = field
    ? h("button", { onclick: () => sortBy(next), title: `Sort by ${field}` }, name)
    : name;
  return h("th", {
    scope: "col",
    "aria-sort": order,
    class: style === "number" && style,
    "data-minor": isMinor,
  }, content);
}
