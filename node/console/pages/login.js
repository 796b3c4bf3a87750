// Offers single sign-on and asks for an admin token, if the page comes from a node and not from gwctl.

import * as api from "../api.js";
import { copyable, field, notice } from "../parts/blocks.js";
import { h, update } from "../parts/dom.js";
import { sentence } from "../parts/format.js";
import { brand } from "../parts/frame.js";
import { beginLogin } from "../parts/sso.js";
import { reload } from "../state.js";

/** @import * as Api from "../types.d.ts" */

/** @type {Api.LoginProvider[]} */
let providers = [];

/**
 * Adds the buttons for single sign-on. The form does not wait for them, because a provider may hang.
 * @param {string} [reason] as for `login`
 */
export async function addProviders(reason) {
  // `gwctl console` uses HTTP and has no sessions. No provider may learn its secret path.
  if (location.protocol !== "https:") return;
  providers = await api.loginProviders().then((answer) => answer.providers, () => providers);
  const page = document.querySelector("[data-key=login]");
  if (page && providers.length > 0) update(page, login(reason));
}

/** @param {Error} error */
function showFailure(error) {
  document.querySelector("form [role=alert]")?.replaceChildren(notice("bad", sentence(error.message)));
}

/** @param {Api.LoginProvider} provider */
function providerButton(provider) {
  const onclick = () => beginLogin(provider).catch(showFailure);
  return h("button", { type: "button", class: "primary", onclick }, `Log in with ${provider.name}`);
}

/** @param {string} [reason] why the user must log in again */
export function login(reason) {
  /** @param {SubmitEvent} event */
  function submit(event) {
    event.preventDefault();
    const form = /** @type {HTMLFormElement} */ (event.currentTarget);
    api.logIn(String(new FormData(form).get("token")).trim()).then(reload, showFailure);
  }
  return h(
    "main",
    { "data-key": "login" },
    brand(),
    h(
      "form",
      { class: "card stack", onsubmit: submit },
      h("h1", {}, "Log in"),
      providers.length > 0 && h("div", { class: "stack" }, providers.map(providerButton)),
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
      h("button", { class: providers.length === 0 && "primary" }, "Log in"),
    ),
    h("p", { class: "quiet" }, "On a machine with a context, this needs no login:"),
    copyable("gwctl console"),
  );
}
