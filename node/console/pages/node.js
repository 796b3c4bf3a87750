// One node: the traffic that it has served.

import * as api from "../api.js";
import { card, heading } from "../parts/blocks.js";
import { charts } from "../parts/chart.js";
import { NO_REQUESTS, trafficTable } from "../parts/columns.js";
import { gwctl } from "../parts/format.js";
import { memberName, parameter, timeOptions, timeRange } from "../state.js";
import { healthBadge } from "./cluster.js";

/** @import * as Api from "../types.d.ts" */

export const docs = "docs/recipes/nodes.md";
export const title = () => parameter("name");
export const command = () => gwctl(["traffic"], { node: title(), ...timeOptions() });

export async function load() {
  const name = title();
  const { members } = await api.cluster();
  const member = members.find((member) => memberName(member, members) === name);
  if (!member) throw new api.Failure(`There is no node ${name}.`, 404);
  const query = { node: member.id, since: timeRange() };
  const [series, routes] = await Promise.all([api.series(query), api.traffic({ ...query, limit: 300 })]);
  const empty = routes.silent ? "The node does not answer." : NO_REQUESTS;
  return () => [
    heading([name, " ", healthBadge(member)], [
      `Node at ${member.address}, ${member.role}`,
      member.problem && `: ${member.problem}`,
    ]),
    charts(series),
    card(
      "Routes",
      trafficTable("route", routes.rows, ["requests", "4xx", "errors", "p99"], { empty }),
    ),
  ];
}
