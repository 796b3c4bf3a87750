// Single sign-on: the authorization code flow of OpenID Connect, with PKCE (RFC 7636). The node
// redeems the code, so the page itself sends no request to the provider.

import * as api from "../api.js";

/** @import * as Api from "../types.d.ts" */

/** The name of the pending login in `sessionStorage`, which other tabs and ports can't read. */
const PENDING = "phalanx-login";

const redirectUri = () => new URL(".", location.href).href;

/** @param {Uint8Array} bytes */
function base64url(bytes) {
  return btoa(String.fromCharCode(...bytes)).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

const random = () => base64url(crypto.getRandomValues(new Uint8Array(32)));

/** Sends the browser to the provider. @param {Api.LoginProvider} provider */
export async function beginLogin({ name, authorization_url, client_id, scopes }) {
  if (!authorization_url) {
    throw new Error(`The node can't reach the provider ${name}. Reload the page, or use an admin token.`);
  }
  const [state, nonce, verifier] = [random(), random(), random()];
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(verifier));
  const parameters = {
    response_type: "code",
    client_id,
    redirect_uri: redirectUri(),
    scope: scopes.join(" "),
    state,
    nonce,
    code_challenge: base64url(new Uint8Array(digest)),
    code_challenge_method: "S256",
  };
  const url = new URL(authorization_url);
  for (const [name, value] of Object.entries(parameters)) url.searchParams.set(name, value);
  sessionStorage.setItem(PENDING, JSON.stringify({ sso: name, state, nonce, verifier, page: location.href }));
  location.assign(url);
}

/** Begins a session with the provider's response in the URL, and restores the URL of the wanted page. */
export async function finishLogin() {
  const response = new URLSearchParams(location.search);
  history.replaceState(null, "", redirectUri());
  const { state, page, ...pending } = JSON.parse(sessionStorage.getItem(PENDING) ?? "{}");
  const code = response.get("code");
  // Without this check, a link could log the user in as somebody else, or show an attacker's text.
  const isVerified = response.get("state") === state;
  if (!state || (code && !isVerified)) throw new Error("This login has not begun in this tab. Log in again.");
  sessionStorage.removeItem(PENDING);
  history.replaceState(null, "", page);
  if (!code) {
    // Some providers send errors without the state.
    const reason = isVerified ? response.get("error_description") ?? response.get("error") : "";
    throw new Error(`The provider ${pending.sso} has refused the login. ${reason}`);
  }
  // The node refuses the code of another provider (RFC 9207).
  const iss = response.get("iss") ?? undefined;
  const { token } = await api.redeemCode({ ...pending, code, iss, redirect_uri: redirectUri() });
  await api.logIn(token);
}
