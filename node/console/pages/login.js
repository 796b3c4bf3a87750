// Asks for an admin token if the page comes from a node and not from gwctl.

import * as api from "../api.js";
import { copyable, field, notice } from "../parts/blocks.js";
import { h } from "../parts/dom.js";
import { sentence } from "../parts/format.js";
import { brand } from "../parts/frame.js";
import { reload } from "../state.js";

/** @param {string} [reason] why the user must log in again */
export function login(reason) {
  /** @param {SubmitEvent} event */
  async function submit(event) {
    event.preventDefault();
    const form = /** @type {HTMLFormElement} */ (event.currentTarget);
    try {
      await api.logIn(String(new FormData(form).get("token")).trim());
      if (!await api.session()) throw new Error("The browser has refused the cookie of the session.");
      reload();
    } catch (error) {
      form.querySelector("[role=alert]")?.replaceChildren(
        notice("bad", sentence(/** @type {Error} */ (error).message)),
      );
    }
  }
  return h(
    "main",
    { "data-key": "login" },
    brand(),
    h(
      "form",
      { class: "card stack", onsubmit: submit },
      h("h1", {}, "Log in"),
      // Password managers store the token under this name.
      h("input", { hidden: true, autocomplete: "username", value: "admin token" }),
      field(
        "Admin token",
        h("input", {
          name: "token",
          type: "password",
          placeholder: "gwa1.…",
          autocomplete: "current-password",
          pattern: "\\s*[\\w.]+\\s*",
          required: true,
        }),
      ),
      h("div", { role: "alert" }, reason && notice("warn", reason)),
      h("button", { class: "primary" }, "Log in"),
    ),
    h("p", { class: "quiet" }, "On a machine with a context, this needs no login:"),
    copyable("gwctl console"),
  );
}
