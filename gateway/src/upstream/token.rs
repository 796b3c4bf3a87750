//! Access tokens of the gateway itself, which upstreams can ask for.

use std::sync::Arc;

use http::{Request, header};
use model::{Name, Violation};

use super::compiled::{CompileContext, CompiledUpstream};
use crate::{
    base::violations::Violations,
    message::{error::Fault, reason::Reason},
    policy::provider::{
        KeySource,
        client::{Credentials, encode_parameters, form_encoded},
        own_token::OwnToken,
        parse_url,
    },
    tls::roots,
};

/// Compiles the token of an upstream. It is kept as long as its config and its secret stay the same.
pub(super) fn compile(
    name: &Name,
    spec: &model::Upstream,
    old: Option<&CompiledUpstream>,
    context: &CompileContext,
) -> Result<Option<Arc<OwnToken>>, Vec<Violation>> {
    let Some(token) = &spec.token else { return Ok(None) };
    let mut violations = Violations::default();
    let form = check(name, token, &mut violations);
    if violations.len() > 0 {
        return Err(violations.into_vec());
    }
    // Checks of a config have no secrets. References to missing ones are reported elsewhere.
    let secret = context.secrets.get(&token.client.secret).map(|entry| entry.spec.value.0.as_str());
    let client = Credentials::new(&token.client.id, secret.unwrap_or_default(), token.client.method);
    let source = KeySource {
        issuer: token.issuer.as_str().into(),
        url: None,
        ca: token.tls.ca.as_deref().map(Box::from),
    };
    let known = old.and_then(|old| old.token.as_ref()).filter(|old| old.is_same(&source, &client, &form));
    Ok(Some(known.cloned().unwrap_or_else(|| context.providers.own_token(source, client, form))))
}

/// Checks the token of an upstream. Returns the form with which the gateway asks for it.
pub(crate) fn check(
    name: &Name,
    token: &model::upstream::UpstreamToken,
    violations: &mut Violations,
) -> String {
    if let Err(problem) = parse_url(&token.issuer) {
        violations.add(format!("upstreams.{name}.token.issuer"), format!("{:?} {problem}", token.issuer));
    }
    if let Some(Err(error)) = token.tls.ca.as_deref().map(roots::read_trusted) {
        violations.add(format!("upstreams.{name}.token.tls.ca"), error);
    }
    let mut form = "grant_type=client_credentials".to_owned();
    if !token.scopes.is_empty() {
        form += &format!("&scope={}", form_encoded(&token.scopes.join(" ")));
    }
    if let Some(audience) = &token.audience {
        form += &format!("&audience={}", form_encoded(audience));
    }
    let path = format!("upstreams.{name}.token.parameters");
    form + encode_parameters(&token.parameters, &["audience", "grant_type", "scope"], &path, violations)
        .as_str()
}

/// Adds the token of the upstream to a request.
///
/// # Errors
/// If the provider has not issued one yet.
pub(super) async fn add<B>(token: &OwnToken, request: &mut Request<B>) -> Result<(), Fault> {
    let value = match token.current() {
        Some(value) => value,
        None => Box::pin(token.header()).await.ok_or(Fault::unavailable(Reason::KeysUnavailable))?,
    };
    request.headers_mut().insert(header::AUTHORIZATION, value);
    Ok(())
}
