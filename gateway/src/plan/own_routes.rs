//! Routes that the gateway adds itself for policies, below `/.auth/` and `/.well-known/`. They are
//! found before the routes of the config.

use std::sync::Arc;

use ahash::RandomState;
use model::{Config, Entry, Name, Policy, Route, Violation};
use serde_json::{Value, json};

use crate::{
    message::{matcher::Head, reading::Reading},
    plan::{CompiledRoute, Plan, route::PolicyKinds, router::Router},
    policy::{
        Catalog, PolicyType,
        jwt::{self, resource::MetadataPlace},
        login,
        token_issuer::{self, keys},
    },
};

/// True if a path can belong to a route of the gateway itself.
pub(crate) fn is_own(path: &str) -> bool {
    path.starts_with("/.auth/") || path.starts_with("/.well-known/oauth-")
}

impl Plan {
    /// Returns the route of the config whose early limits also count this request, because a route of the
    /// gateway takes the request in its place. This protects the token endpoint and the login callback,
    /// which can't name policies. Logouts are never limited, because a refusal would keep a session alive.
    pub(crate) fn limiting_route(&self, head: &Head<'_>) -> Option<&CompiledRoute> {
        let path = head.path.strip_prefix("/.auth/")?;
        if !path.ends_with("/token") && !path.ends_with("/callback") {
            return None;
        }
        self.own_router.route(head, &Reading::default())?;
        self.router.route(head, &Reading::default()).map(|(route, _)| &**route)
    }
}

/// Compiles the routes for all policies of a config.
pub(super) fn compile(catalog: &Catalog, config: &Config) -> Result<Router, Vec<Violation>> {
    let mut router = Router::new(RandomState::new());
    for (name, policy) in &config.policies {
        let routes = match &*policy.spec.kind {
            token_issuer::TokenIssuer::NAME => issuer_routes(config, name, &policy.spec),
            jwt::JwtPolicy::NAME => resource_route(config, &policy.spec).into_iter().collect(),
            login::LoginPolicy::NAME => vec![login_route(name)],
            _ => continue,
        };
        for spec in routes {
            let violation = |message: String| vec![Violation { path: format!("policies.{name}"), message }];
            let spec: Route = serde_json::from_value(spec).map_err(|error| violation(error.to_string()))?;
            let entry = Entry {
                created: policy.created,
                changed: policy.changed,
                doc: Arc::from([]),
                spec: Arc::new(spec),
            };
            let route = CompiledRoute::compile(name, &entry, &PolicyKinds { catalog, config });
            let route = route.map_err(|all| {
                // The paths of these violations are in a route that the user does not know.
                all.into_iter().flat_map(|one| violation(one.message)).collect::<Vec<_>>()
            })?;
            router.insert(&Arc::new(route));
        }
    }
    Ok(router)
}

/// The route for the requests of a login, on every host. The policy answers them itself.
fn login_route(name: &Name) -> Value {
    let paths = login::PATHS.map(|path| json!({"path": {"exact": format!("/.auth/{name}{path}")}}));
    json!({"match": paths, "policies": [name], "respond": {"status": 404}})
}

/// The routes of a token issuer: for tokens, for its public keys, and for its discovery documents (RFC
/// 8414, section 3; OpenID Connect Discovery, section 4).
fn issuer_routes(config: &Config, name: &Name, policy: &Policy) -> Vec<Value> {
    let (Some(issuer), Some(host)) = (policy.token_issuer(name), policy.body.get("host")) else {
        return Vec::new();
    };
    let path = format!("/.auth/{name}");
    let discovery = json!({
        "issuer": issuer,
        "token_endpoint": format!("{issuer}/token"),
        "jwks_uri": format!("{issuer}/keys"),
        "grant_types_supported": ["client_credentials"],
        "response_types_supported": [],
        "token_endpoint_auth_methods_supported": ["client_secret_basic", "client_secret_post"],
    });
    let places = [
        &*format!("{path}/.well-known/openid-configuration"),
        &*format!("{path}/.well-known/oauth-authorization-server"),
        &*format!("/.well-known/oauth-authorization-server{path}"),
    ];
    vec![
        json!({
            "hosts": [host],
            "match": [{"path": {"exact": format!("{path}/token")}}],
            "policies": [name],
            "respond": {"status": 404},
        }),
        // Mistyped requests for tokens contain credentials, which no target must get.
        json!({"hosts": [host], "match": [{"path": {"prefix": path}}], "respond": {"status": 404}}),
        document(host, &[&*format!("{path}/keys")], &keys::published(config, name)),
        document(host, &places, &discovery),
    ]
}

/// The route for the metadata of an API (RFC 9728, section 3.2), or `None` if the policy has none.
fn resource_route(config: &Config, policy: &Policy) -> Option<Value> {
    let resource = policy.body.get("resource")?.as_str()?;
    let MetadataPlace { host, path } = MetadataPlace::of(resource).ok()?;
    let issuer = match policy.body.get("issuer")? {
        Value::String(issuer) => issuer.clone(),
        own => {
            let name = Name::new(own.get("policy")?.as_str()?).ok()?;
            config.policies.get(&name)?.spec.token_issuer(&name)?
        }
    };
    let mut metadata = json!({
        "resource": resource,
        "authorization_servers": [issuer],
        "bearer_methods_supported": ["header"],
    });
    if let Some(scopes) = policy.body.get("resource_scopes") {
        metadata["scopes_supported"] = scopes.clone();
    }
    Some(document(&host.into(), &[&path], &metadata))
}

/// A route that responds with a public document at each of these paths.
fn document(host: &Value, paths: &[&str], document: &Value) -> Value {
    let matches: Vec<Value> =
        paths.iter().map(|path| json!({"path": {"exact": path}, "methods": ["GET", "HEAD"]})).collect();
    json!({"hosts": [host], "match": matches, "respond": {
        "status": 200,
        "headers": {
            "content-type": "application/json",
            "cache-control": "public, max-age=300",
            "access-control-allow-origin": "*",
        },
        "body": document.to_string(),
    }})
}
