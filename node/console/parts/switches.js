// The dialogs that add and end blocks and maintenances.

import * as api from "../api.js";
import { nodeName, ownTeam } from "../state.js";
import { copyable, field, notice, withCode } from "./blocks.js";
import { input, perform, select, textOf, wordsOf } from "./change.js";
import { h } from "./dom.js";
import { gwctl, sentence } from "./format.js";

/** @import * as Api from "../types.d.ts" */

/** @param {string} done what has happened @param {Api.SwitchResult} result @param {string} command */
const report = (done, { warnings = [], lagging = [] }, command) => [
  lagging.length > 0
    ? notice("warn", `${done}, but not yet on ${lagging.map(nodeName).join(", ")}.`)
    : notice("good", `${done}.`),
  warnings.map((warning) => notice("warn", withCode(sentence(warning)))),
  copyable(command),
];

/** @param {string} [network] the address or network that the form offers */
export function addBlock(network) {
  const fields = [
    field("Duration", input("for", { required: true }), "Such as 1h, 7d or ever"),
    field(
      "Addresses",
      input("networks", { required: true, value: network, placeholder: "203.0.113.7 2001:db8::/48" }),
      "They get 403 on all routes, and their open streams end",
    ),
  ];
  perform("Block addresses", fields, "Block", async (data, message) => {
    const body = { networks: wordsOf(data, "networks"), for: textOf(data, "for") };
    const result = await api.changeSwitch("blocks/add", body, { message });
    return report("Blocked", result, gwctl(["block", "add", ...body.networks], { for: body.for }));
  });
}

/** @param {string} network */
export function deleteBlock(network) {
  perform(
    `Unblock ${network}`,
    h("p", {}, "Its clients are served again."),
    "Unblock",
    async (_, message) => {
      const result = await api.changeSwitch("blocks/delete", { networks: [network] }, { message });
      return report("Unblocked", result, gwctl(["block", "delete", network]));
    },
  );
}

export function startMaintenance() {
  const fields = [
    field("Close", select("kind", [["host", "A host"], ["route", "A route"]]), "Its clients get 503"),
    field("Name", input("name", { required: true, placeholder: "api.example or orders" })),
    field("Except", input("except", { placeholder: "10.0.0.0/8" }), "These addresses are served as usual"),
    field("Retry after", input("retry", { placeholder: "1m" })),
    field(
      "Page",
      h("textarea", { name: "page", rows: 4, spellcheck: "false" }),
      "Optional HTML for browsers",
    ),
  ];
  perform("Start a maintenance", fields, "Start", async (data, message) => {
    const subject = { [textOf(data, "kind")]: textOf(data, "name") };
    const except = wordsOf(data, "except");
    const [retry_after, page] = ["retry", "page"].map((name) => textOf(data, name) || undefined);
    const body = { ...subject, except, retry_after, page };
    const result = await api.changeSwitch("maintenance/start", body, { message });
    const options = { ...subject, except, "retry-after": retry_after, page: page && "page.html" };
    return report("Started", result, gwctl(["maintenance", "start"], { ...options, team: ownTeam() }));
  });
}

/** @param {Api.ListedMaintenance} maintenance */
export function stopMaintenance({ host, route, team }) {
  const text = h("p", {}, "Its requests are served again.");
  perform(`Stop the maintenance of ${host ?? route}`, text, "Stop", async (_, message) => {
    const result = await api.changeSwitch("maintenance/stop", { host, route }, { message, team });
    return report("Stopped", result, gwctl(["maintenance", "stop"], { host, route, team }));
  });
}
