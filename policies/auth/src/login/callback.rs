//! Completes a login: exchanges the authorization code for tokens, and starts the session.

use std::{net::IpAddr, sync::Arc};

use base::clock::Timestamp;
use http::Method;
use policy::{Exchange, Refusal, Verdict, message::matcher::parameter};

use super::{
    Login, page, random_id, redirect,
    seal::LoginSecrets,
    session::Session,
    site::Site,
    start::State,
    tokens::{AuthorizationCode, GrantProblem},
};
use crate::{
    provider::{Endpoints, ProviderResponse},
    reasons,
};

/// The provider error codes that are safe to display (RFC 6749, section 4.1.2.1; OpenID Connect
/// Core, section 3.1.2.6). Any other text could come from a forged link.
const KNOWN_ERRORS: [&str; 8] = [
    "access_denied",
    "account_selection_required",
    "consent_required",
    "interaction_required",
    "invalid_scope",
    "login_required",
    "server_error",
    "unauthorized_client",
];

impl Login {
    /// Handles the callback of the provider (RFC 6749, section 4.1.2).
    pub(super) fn handle_callback(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
    ) -> Result<Verdict, Refusal> {
        if *exchange.method != Method::GET {
            return Err(page::wrong_method(&Method::GET));
        }

        let query_parameter = |name| {
            let value = parameter(exchange.query.as_deref(), name)?;
            String::from_utf8(value.into_owned()).ok()
        };
        let sealed = query_parameter("state");
        let code = query_parameter("code");
        let error = query_parameter("error");
        let issuer = query_parameter("iss");

        let Some(sealed) = sealed else {
            // Providers also redirect to this path after a logout.
            return Ok(Verdict::respond(page::logged_out()));
        };
        let Some(state) = self.open_state(exchange, &sealed) else {
            // Don't retry: without the state there is no attempt counter, so a retry could loop.
            let text = "This link is not valid, or too old.";
            return if self.read_session(exchange).is_ok() {
                redirect("/", [])
            } else {
                Err(page::failed(text, "/"))
            };
        };

        // Keycloak sends this error if its login page was open for too long.
        let has_timed_out = error.as_deref() == Some("temporarily_unavailable");
        if !self.is_from_this_browser(exchange, &state) || has_timed_out {
            return self.resume(exchange, state);
        }
        if let Some(error) = error {
            self.counts.add_failure();
            let error = KNOWN_ERRORS
                .into_iter()
                .find(|known| *known == error)
                .unwrap_or("unknown error");
            let text = format!("The identity provider did not let you in ({error}).");
            return Err(page::failed(&text, &state.to.short));
        }

        self.with_endpoints(exchange, move |login, exchange, endpoints| {
            if endpoints.accepts_callback(&login.expected.issuer, issuer.as_deref())
                && let Some(code) = &code
            {
                return login.redeem_code(exchange, endpoints, code, &sealed, state);
            }
            let text = "The answer is not from the identity provider.";
            Err(page::failed(text, &state.to.short))
        })
    }

    /// Exchanges an authorization code for tokens, and then answers the callback.
    fn redeem_code(
        self: &Arc<Self>,
        exchange: &Exchange<'_>,
        endpoints: &Endpoints,
        code: &str,
        sealed_state: &str,
        state: State,
    ) -> Result<Verdict, Refusal> {
        let url = endpoints.token.clone().ok_or_else(page::unavailable)?;
        let proofs = self
            .sealer
            .derive_secrets(sealed_state)
            .ok_or_else(page::unavailable)?;
        let site = Site::new(exchange).ok_or_else(page::unavailable)?;

        let client = exchange.client.single();
        let redirect_uri = self.callback_url(&site);
        let code = AuthorizationCode {
            code,
            redirect_uri: &redirect_uri,
            verifier: &proofs.verifier,
        };
        let sending = self
            .party()
            .send_code(url, &self.credentials, &code, client);

        let login = self.clone();
        Ok(Verdict::wait(async move {
            let session = login.begin_session(sending.await, &proofs, client).await;
            move |exchange: &mut Exchange<'_>| login.accept_login(exchange, session, state)
        }))
    }

    /// Begins a session with the tokens of a provider.
    async fn begin_session(
        &self,
        response: ProviderResponse,
        proofs: &LoginSecrets,
        client: Option<IpAddr>,
    ) -> Result<Session, GrantProblem> {
        let grant = self
            .party()
            .read_tokens(response.as_ref().ok(), Some(&proofs.nonce), client)
            .await?;
        let session = Session::new(random_id(), grant, &self.rules, Timestamp::now().as_secs());
        session.ok_or_else(|| self.party().report_invalid(reasons::TOKEN_MALFORMED))
    }

    /// Sets the session cookies, and redirects the user back to the original page.
    fn accept_login(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        session: Result<Session, GrantProblem>,
        state: State,
    ) -> Result<Verdict, Refusal> {
        let stored = match session {
            // The browser has sent the callback twice.
            Err(GrantProblem::Ended) => return self.resume(exchange, state),
            Err(GrantProblem::Unavailable) => Err(page::unavailable()),
            Err(GrantProblem::Invalid) => {
                let text = "The gateway can't use the answer of the identity provider. Its log \
                            has the reason.";
                Err(page::failed(text, &state.to.short))
            }
            Ok(mut session) => self.store(exchange, &mut session, &state.to.short),
        };
        match stored {
            Ok(_) => self.counts.add_success(),
            Err(_) => self.counts.add_failure(),
        }

        let mut cookies = stored?;
        cookies.extend(self.count_login(exchange));
        state.to.follow(
            &self.cookies.return_url,
            exchange.private_cookies(),
            cookies,
        )
    }
}
