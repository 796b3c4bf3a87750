// The dialog of every change: a form, then the diff, then a line for each node.

import * as api from "../api.js";
import { go, known, reload } from "../state.js";
import { badge, copyable, field, icon, notice, withCode } from "./blocks.js";
import { diff } from "./diff.js";
import { h, update } from "./dom.js";
import { percent, quote, sentence } from "./format.js";

/** @import * as Api from "../types.d.ts" */
/** @import { Child } from "./dom.js" */

/**
 * A change that has not been made yet. `base` is the revision for which `steps` are true: if it is no longer
 * the newest one, the node refuses the change. `next` is the page to open afterwards. `unprotect` has the
 * names that the user must confirm, because the change ends their protection.
 * @typedef {{
 *   steps: Api.ObjectChange[],
 *   counts?: Api.Counts,
 *   reroutes?: Api.WriteResult["reroutes"],
 *   unprotected?: Api.WriteResult["unprotected"],
 *   unprotect?: Api.WriteResult["unprotect"],
 *   warnings?: Api.WriteResult["warnings"],
 *   base?: number,
 *   command: string,
 *   canWait?: boolean,
 *   next?: string,
 *   warning?: string,
 *   advice?: Child,
 *   make: (options: api.WriteOptions) => Promise<Api.WriteResult>,
 * }} Plan `canWait` is true if the change can have a guard, or wait for a confirmation. `warning` is shown before the change,
 * and `advice` after it.
 */

/** How often the nodes are asked whether they have the change, at first and at the end, in milliseconds. */
const [POLL_MIN, POLL_MAX] = [150, 5000];

/** @param {string} name @param {string[][]} options pairs of value and text */
export const select = (name, options) =>
  h("select", { name }, options.map(([value, text]) => h("option", { value }, text)));

/** @param {string} name @param {import("./dom.js").Attributes} attributes */
export const input = (name, attributes) =>
  h("input", { name, spellcheck: "false", autocapitalize: "off", ...attributes });

/** @param {Child} label @param {import("./dom.js").Attributes} attributes */
export const checkbox = (label, attributes) =>
  h("label", { class: "choice" }, h("input", { type: "checkbox", ...attributes }), h("span", {}, label));

/** The words of a field. @param {FormData} data @param {string} name */
export const wordsOf = (data, name) => textOf(data, name).split(/[\s,]+/).filter((word) => word);

/** The text of a field. @param {FormData} data @param {string} name */
export const textOf = (data, name) => String(data.get(name) ?? "").trim();

/** @param {unknown} error */
function describe(error) {
  const violations = error instanceof api.Failure ? error.violations : [];
  return notice(
    "bad",
    sentence(error instanceof Error ? error.message : String(error)),
    violations.length > 0 && h(
      "ul",
      {},
      violations.map(({ path, message }) =>
        h("li", {}, h("code", {}, path), path && ": ", withCode(message))
      ),
    ),
  );
}

/** A modal dialog whose content can be replaced. */
export class Dialog {
  /** True if closing the dialog would lose something that the user has entered. */
  isEdited = false;

  /** @param {string} title */
  constructor(title) {
    this.body = h("div");
    const close = h(
      "button",
      { class: "bare", "aria-label": "Close", onclick: () => this.leave() },
      icon("close"),
    );
    /** @type {HTMLDialogElement} */
    this.element = h(
      "dialog",
      {
        class: "change",
        "aria-labelledby": "change",
        onclose: () => this.element.remove(),
        oninput: () => this.isEdited = true,
        // Browsers don't let a page cancel a second Escape, unless it handles the key itself.
        onkeydown: (/** @type {KeyboardEvent} */ event) =>
          event.key === "Escape" && !event.isComposing ? this.leave(event) : undefined,
        oncancel: (/** @type {Event} */ event) => this.leave(event),
      },
      h("div", { class: "title" }, h("h2", { id: "change" }, title), close),
      this.body,
    );
    document.body.append(this.element);
    this.element.showModal();
  }

  /** Closes the dialog, but asks before it discards input. A second call withdraws the question. @param {Event} [event] */
  leave(event) {
    event?.preventDefault();
    if (!this.isEdited) return this.element.close();
    const open = this.body.querySelector(".discard button");
    if (open instanceof HTMLElement) return open.click();
    const focused = document.activeElement;
    const keep = h("button", { class: "primary" }, "Keep editing");
    const question = h(
      "div",
      { class: "buttons discard", role: "group", "aria-labelledby": "discard" },
      h("span", { id: "discard" }, "Discard your changes?"),
      keep,
      h("button", { onclick: () => this.element.close() }, "Discard"),
    );
    keep.onclick = () => {
      question.remove();
      if (focused instanceof HTMLElement) focused.focus();
    };
    this.body.append(question);
    keep.focus();
  }

  /** @param {HTMLElement} content */
  show(content) {
    this.body.replaceChildren(content);
    // With the focus on the confirmation, a space in a message that is typed blindly would end a protection.
    const fields = "input:not([readonly], [name=unprotect]), textarea, select";
    /** @type {HTMLElement | null} */ (content.querySelector(fields) ??
      content.querySelector(".primary, .examples button, .buttons button"))?.focus();
  }

  /** @param {Child} content */
  showMessage(content) {
    this.isEdited = false;
    const close = h("button", { class: "primary", onclick: () => this.element.close() }, "Close");
    this.show(h("div", {}, h("div", { class: "stack" }, content), h("div", { class: "buttons" }, close)));
  }
}

/** Shows why something could not be done. @param {unknown} error */
export const showFailure = (error) => new Dialog("The action failed").showMessage(describe(error));

/**
 * A form that shows the failure of `submit` above its buttons, and can't be sent twice.
 * @param {Child} content
 * @param {Child} buttons
 * @param {(data: FormData) => Promise<void>} submit
 */
function form(content, buttons, submit) {
  const failure = h("div", { role: "alert" });
  const element = h(
    "form",
    { autocomplete: "off" },
    h("div", { class: "stack" }, content, failure),
    h("div", { class: "buttons" }, buttons),
  );
  element.onsubmit = async (event) => {
    event.preventDefault();
    if (element.ariaBusy === "true") return;
    element.ariaBusy = "true";
    failure.replaceChildren();
    await submit(new FormData(element)).catch((error) => {
      failure.append(describe(error));
      failure.scrollIntoView({ block: "nearest" });
    });
    element.ariaBusy = "false";
  };
  return element;
}

/**
 * Leads through a change. Without `fields`, it begins with the diff.
 * @param {string} title
 * @param {Child} fields
 * @param {(data: FormData) => Plan | Promise<Plan>} plan
 */
export async function propose(title, fields, plan) {
  const dialog = new Dialog(title);
  const cancel = () => h("button", { type: "button", onclick: () => dialog.element.close() }, "Cancel");
  if (fields) {
    const back = () => h("button", { type: "button", onclick: () => dialog.show(editor) }, "Back");
    const buttons = [cancel(), h("button", { class: "primary" }, "Review")];
    /** @type {HTMLFormElement} */
    const editor = form(fields, buttons, async (data) => review(dialog, await plan(data), back()));
    return dialog.show(editor);
  }
  dialog.show(h("p", { class: "empty" }, "Comparing …"));
  try {
    review(dialog, await plan(new FormData()), cancel());
  } catch (error) {
    dialog.showMessage(describe(error));
  }
}

/**
 * Leads through an action that does not change the config, and so has no diff.
 * @param {string} title
 * @param {Child} fields
 * @param {string} label of the button
 * @param {(data: FormData, message: string) => Promise<Child>} act returns what to show afterwards
 */
export function perform(title, fields, label, act) {
  const dialog = new Dialog(title);
  const buttons = [
    h("button", { type: "button", onclick: () => dialog.element.close() }, "Cancel"),
    h("button", { class: "primary" }, label),
  ];
  const message = h("input", {
    name: "message",
    maxlength: 250,
    placeholder: "Why? The audit log shows this.",
  });
  dialog.show(form([fields, field("Message", message)], buttons, async (data) => {
    dialog.showMessage(await act(data, textOf(data, "message")));
    reload();
  }));
}

/** The fields that ask for a guard. */
function guardFields() {
  const usual = known.rollouts?.default_guard;
  const times = [
    ...usual ? [["", "Cluster default"], ["off", "No"]] : [["", "No"]],
    ["1m", "For 1 minute"],
    ["5m", "For 5 minutes"],
    ["15m", "For 15 minutes"],
  ];
  return [
    field("Guard", select("guard", times), "The cluster reverts the change if traffic becomes worse"),
    (known.cluster?.members.length ?? 0) > 1 &&
    checkbox("One node first, then all nodes (needs a guard)", { name: "one_node_first" }),
  ];
}

/** @param {Api.Unprotected} loss */
export function describeLoss({ kind, policies, certificate }) {
  if (kind === "unknown") return "is too complex to check";
  if (kind === "refusal") return "loses a fixed refusal";
  if (kind === "members") return "loses a selection of members";
  if (kind === "mtls") return certificate ? `loses mTLS (certificate ${certificate})` : "loses mTLS";
  return `loses ${policies.join(", ")}`;
}

/** @param {Api.Unprotected} loss */
function lossNotice(loss) {
  const { from, to, share, examples } = loss;
  return notice(
    "warn",
    `Requests would lose a protection: ${from} → ${to} ${describeLoss(loss)}. `,
    share > 0 ? `They are ${percent(share)} of recent requests:` : "For example:",
    h("ul", {}, examples.map((request) => h("li", {}, h("code", {}, request)))),
  );
}

/** Asks whether a change may end protections. A form has the value `unprotect` only if the user agrees. */
class LossQuestion {
  /** Why the node has refused the write. */
  refusal = h("div", { role: "alert" });
  confirmation = h("div", { class: "confirmation" });
  /** The value of `--unprotect` that the change needs. Empty if it needs none. */
  names = "";

  /** Replaces the question, so an earlier answer no longer counts. @param {string[]} names */
  ask(names) {
    this.names = names.join(",");
    const label = `End ${names.length === 1 ? "this protection" : "these protections"}: ${names.join(", ")}`;
    this.confirmation.replaceChildren(
      checkbox(label, { name: "unprotect", value: this.names, required: true }),
    );
  }

  /** Shows a loss that the plan did not have, and asks about it. @param {api.Failure} failure */
  askAfterRefusal(failure) {
    this.refusal.replaceChildren(describe(failure));
    this.ask(failure.unprotect);
    this.confirmation.scrollIntoView({ block: "nearest" });
    this.refusal.scrollIntoView({ block: "nearest" });
  }
}

/** @param {Dialog} dialog @param {Plan} plan @param {HTMLElement} back */
function review(dialog, plan, back) {
  if (plan.steps.length === 0) {
    return dialog.show(
      h(
        "div",
        {},
        h("p", { class: "empty" }, "There is nothing to change: the config already matches."),
        h("div", { class: "buttons" }, back),
      ),
    );
  }
  const options = (/** @type {FormData} */ data) => ({
    message: textOf(data, "message"),
    confirm_within: textOf(data, "within"),
    guard: textOf(data, "guard"),
    one_node_first: data.has("one_node_first"),
    unprotect: textOf(data, "unprotect"),
  });
  const question = new LossQuestion();
  if (plan.unprotect?.length) question.ask(plan.unprotect);
  const command = h("div");
  const times = [["", "No"], ["1m", "After 1 minute"], ["5m", "After 5 minutes"], [
    "15m",
    "After 15 minutes",
  ]];
  const content = [
    plan.warning && notice("warn", plan.warning),
    diff(plan.steps, plan.counts),
    plan.warnings?.map((warning) => notice("warn", sentence(warning))),
    plan.unprotected?.map(lossNotice),
    question.refusal,
    question.confirmation,
    plan.reroutes?.map(({ from, to, share, is_upper_bound, examples }) =>
      notice(
        "warn",
        `Recent requests would go to ${to ?? "no route"} instead of ${from ?? "no route"}`,
        ` (${is_upper_bound ? "up to " : ""}${percent(share)}):`,
        h("ul", {}, examples.map((request) => h("li", {}, h("code", {}, request)))),
      )
    ),
    h(
      "div",
      { class: "row" },
      field(
        "Message",
        h("input", { name: "message", maxlength: 250, placeholder: "Why? The history shows this." }),
      ),
      plan.canWait && field("Revert unless confirmed", select("within", times)),
    ),
    plan.canWait && guardFields(),
    command,
  ];
  const element = form(content, [back, h("button", { class: "primary" }, "Apply")], async (data) => {
    let written;
    try {
      written = await plan.make({ ...options(data), base: plan.base });
    } catch (error) {
      if (!(error instanceof api.Failure)) throw error;
      if ([0, 502].includes(error.status)) {
        throw new Error("There was no answer, so the change may have been made or not. Look at the history.");
      }
      if (error.unprotect.length === 0) throw error;
      question.askAfterRefusal(error);
      return showCommand();
    }
    if (written.guarded) known.guard = { revision: written.revision };
    if (plan.next) go(plan.next);
    else reload();
    follow(dialog, written, plan.advice);
  });
  const showCommand = () => {
    const { message, confirm_within, guard, one_node_first } = options(new FormData(element));
    const flags = [
      question.names && ` --unprotect ${quote(question.names)}`,
      message && ` -m ${quote(message)}`,
      confirm_within && ` --confirm-within ${confirm_within}`,
      guard && ` --guard ${guard}`,
      one_node_first ? " --one-node-first" : "",
    ];
    command.replaceChildren(copyable(plan.command + flags.join("")));
  };
  element.oninput = showCommand;
  showCommand();
  dialog.show(element);
}

/**
 * Shows the result, and which nodes use the change.
 * @param {Dialog} dialog
 * @param {Pick<Api.WriteResult, "revision" | "warnings" | "guarded"> & {key?: string}} written
 * @param {Child} advice
 */
async function follow(dialog, { revision, warnings = [], guarded, key }, advice) {
  const list = h("ul", { class: "nodes", "aria-live": "polite" });
  // A new key is shown only once, even if the user has closed the dialog in the meantime.
  if (!dialog.element.open) dialog = new Dialog("The change was made");
  dialog.showMessage([
    notice("good", `This is revision ${revision}.`),
    key && [h("p", {}, h("strong", {}, "Copy the key now."), " It is never shown again."), copyable(key)],
    advice,
    warnings.map((warning) => notice("warn", sentence(warning))),
    guarded ? h("p", {}, "The change is guarded. Its progress and verdict are shown above all pages.") : list,
  ]);
  // Nodes also report a revision as installed while only the first node serves it.
  if (guarded) return;
  const hasIt = (/** @type {Api.MemberStatus} */ member) => (member.installed ?? 0) >= revision;
  const line = (/** @type {Api.MemberStatus} */ member) =>
    h(
      "li",
      {},
      member.name,
      " ",
      hasIt(member)
        ? badge("good", "applied")
        : member.health === "down"
        ? badge("bad", "down: applies it on reconnect")
        : badge("plain", "waiting"),
    );
  for (let pause = POLL_MIN; dialog.element.open; pause = Math.min(pause * 1.3, POLL_MAX)) {
    // If this fails, the lines stay unchanged until the next attempt.
    const cluster = document.hidden ? undefined : await api.cluster().catch(() => undefined);
    const members = cluster?.members.filter((member) => member.health !== "stopped");
    if (members) update(list, h("ul", { class: "nodes", "aria-live": "polite" }, members.map(line)));
    if (members?.every(hasIt)) return reload();
    await new Promise((done) => setTimeout(done, pause));
  }
}
