//! The table of all operations of the admin API. Requests are dispatched by it, and the OpenAPI
//! document is generated from it.

use std::{
    pin::Pin,
    sync::{Arc, LazyLock},
};

use http::{Method, StatusCode};
use model::{Kind, cluster::Role, schema};
use serde_json::{Map, Value, json};

use crate::{
    admin::{
        Answer, Call, audit, backup, cache, cluster, console, files, health, healthz, history, keys, limits,
        metrics::metrics, objects, problems, readyz, reply, revocations, secrets, session, status, tap,
        tokens, traffic, trial, usage, waf,
    },
    node::Node,
};

type Handled = Pin<Box<dyn Future<Output = Answer> + Send>>;

/// An operation of the API.
pub(super) struct Operation {
    pub(super) method: Method,
    /// The path with placeholders, for example `/v1/cluster/members/{id}`.
    pub(super) path: &'static str,
    /// The role that the caller needs. `None` if no token is needed.
    pub(super) role: Option<Role>,
    /// True if the operation is only available on the local socket.
    pub(super) local: bool,
    summary: &'static str,
    pub(super) handle: fn(Arc<Node>, Call) -> Handled,
}

impl Operation {
    /// The largest body, in bytes.
    pub(super) fn body_bytes_max(&self) -> usize {
        match (&self.method, self.path) {
            // A document of 100,000 routes.
            (_, "/v1/apply") => 64 << 20,
            // JSON escapes some characters.
            (&Method::PUT, "/v1/schemas/{name}" | "/v1/rule_sets/{name}") => 32 << 20,
            (&Method::POST | &Method::PUT, _) => 1 << 20,
            _ => 4 << 10,
        }
    }

    /// True if `If-Match` can name the revision of the config or the object on which the operation
    /// must be done.
    fn takes_revision(&self) -> bool {
        matches!(
            (&self.method, self.path),
            (_, "/v1/apply" | "/v1/revert" | "/v1/rollback")
                | (&Method::PUT | &Method::DELETE, "/v1/{kind}/{name}")
                | (&Method::PUT, "/v1/schemas/{name}" | "/v1/rule_sets/{name}")
        )
    }

    /// The name of the schema of the body.
    fn body(&self, kind: Option<Kind>) -> Option<&'static str> {
        match (&self.method, self.path, kind) {
            (&Method::PUT, _, Some(kind)) => Some(schema::component(kind)),
            (_, "/v1/apply", _) => Some("ApplyRequest"),
            (&Method::PUT, "/v1/cluster/freeze", _) => Some("FreezeRequest"),
            (_, "/v1/cluster/init", _) => Some("InitRequest"),
            (_, "/v1/cluster/join", _) => Some("JoinRequest"),
            (_, "/v1/cluster/reconnect", _) => Some("ReconnectRequest"),
            (&Method::POST, "/v1/cluster/tokens", _) => Some("JoinTokenRequest"),
            (_, "/v1/cluster/transfer", _) => Some("TransferRequest"),
            (_, "/v1/explain", _) => Some("ExplainRequest"),
            (_, "/v1/explain/tcp", _) => Some("TcpExplainRequest"),
            (_, "/v1/try", _) => Some("TrialRequest"),
            (&Method::POST, "/v1/keys", _) => Some("KeyRequest"),
            (&Method::POST, "/v1/keys/{id}/rotate", _) => Some("RotateKeyRequest"),
            (&Method::POST, "/v1/tokens", _) => Some("AdminTokenRequest"),
            (&Method::PUT, "/v1/schemas/{name}" | "/v1/rule_sets/{name}", _) => Some("FilesRequest"),
            (_, "/v1/cache/purge", _) => Some("PurgeRequest"),
            (_, "/v1/revert" | "/v1/rollback", _) => Some("UndoRequest"),
            (_, "/v1/confirm", _) => Some("ConfirmRequest"),
            (&Method::POST, "/v1/revocations", _) => Some("RevocationRequest"),
            (&Method::POST, "/v1/issuers/{name}/rotate", _) => Some("RotateIssuerRequest"),
            _ => None,
        }
    }

    /// The kinds of objects for which the operation is described: each has a path of its own, since
    /// the schemas of bodies differ.
    fn kinds(&self) -> Vec<Option<Kind>> {
        if !self.path.contains("{kind}") {
            return vec![None];
        }
        let can_be_put = |kind: &Kind| self.method != Method::PUT || !kind.is_generated();
        Kind::ALL.into_iter().filter(can_be_put).map(Some).collect()
    }

    /// Returns the values of the placeholders, or `None` if the path does not match.
    pub(super) fn arguments(&self, path: &str) -> Option<Vec<String>> {
        let mut arguments = Vec::new();
        let (mut have, mut want) = (path.split('/'), self.path.split('/'));
        loop {
            match (have.next(), want.next()) {
                (None, None) => return Some(arguments),
                (Some(have), Some(want)) if want.starts_with('{') && !have.is_empty() => {
                    arguments.push(have.to_owned())
                }
                (Some(have), Some(want)) if have == want => {}
                _ => return None,
            }
        }
    }
}

macro_rules! operations {
    ($($method:ident $path:literal $role:expr, $local:literal, $handler:path, $summary:literal;)*) => {
        &[$(Operation {
            method: Method::$method,
            path: $path,
            role: $role,
            local: $local,
            summary: $summary,
            handle: |node, call| Box::pin($handler(node, call)),
        }),*]
    };
}

const VIEWER: Option<Role> = Some(Role::Viewer);
const OPERATOR: Option<Role> = Some(Role::Operator);
const ADMIN: Option<Role> = Some(Role::Admin);

/// All operations of the API. The first operation that matches a request handles it.
pub(super) static OPERATIONS: &[Operation] = operations! {
    GET "/healthz" None, false, healthz, "The process runs";
    GET "/readyz" None, false, readyz, "Load balancers may send clients to this node";
    GET "/openapi.json" None, false, document, "This document";
    GET "/console" None, false, console::redirect, "A redirect to the web console";
    GET "/console/" None, false, console::page, "The web console";
    GET "/console/{version}/{file}" None, false, console::asset, "A file of the web console";
    GET "/console/{version}/{folder}/{file}" None, false, console::asset, "A file in a folder of the web console";
    GET "/v1/session" None, false, session::get, "The name and the role of the caller, or 204 if the caller is unknown";
    POST "/v1/session" VIEWER, false, session::begin, "Exchange an admin token for a session of 8 hours: a cookie, and a key in the header X-Phalanx-Session-Key";
    DELETE "/v1/session" None, false, session::end, "Remove the cookie from the browser";
    GET "/metrics" VIEWER, false, metrics, "Metrics in Prometheus' text format";
    GET "/v1/cluster" VIEWER, false, status::status, "The cluster as this node sees it";
    GET "/v1/cluster/backup" ADMIN, false, backup::backup, "The whole state of the cluster, including its secrets, for gwnode restore";
    POST "/v1/cluster/init" ADMIN, true, cluster::init, "Form a cluster of this node";
    POST "/v1/cluster/join" ADMIN, true, cluster::join, "Make this node a member of a cluster";
    POST "/v1/cluster/leave" ADMIN, false, cluster::leave, "Take this node out of its cluster";
    POST "/v1/cluster/reconnect" ADMIN, false, cluster::reconnect, "Look for the other members at new addresses";
    POST "/v1/cluster/transfer" ADMIN, false, cluster::transfer, "Move the leadership";
    PUT "/v1/cluster/freeze" ADMIN, false, cluster::freeze, "Refuse changes to the config until it is unfrozen, except those that take access away";
    DELETE "/v1/cluster/freeze" ADMIN, false, cluster::unfreeze, "Allow changes to the config again";
    POST "/v1/cluster/rotate-secrets" ADMIN, false, secrets::rotate, "Replace the secrets that the cluster has created";
    GET "/v1/cluster/ca" VIEWER, false, secrets::ca, "The certificate of the cluster's CA";
    DELETE "/v1/cluster/members/{id}" ADMIN, false, cluster::remove, "Remove a member for good";
    GET "/v1/cluster/tokens" ADMIN, false, tokens::list_join, "Join tokens, without their secrets";
    POST "/v1/cluster/tokens" ADMIN, false, tokens::make_join, "Make a join token";
    DELETE "/v1/cluster/tokens/{id}" ADMIN, false, tokens::delete_join, "Delete a join token";
    GET "/v1/tokens" ADMIN, false, tokens::list_admin, "Admin tokens, without their secrets";
    POST "/v1/tokens" ADMIN, false, tokens::make_admin, "Make an admin token";
    DELETE "/v1/tokens/{id}" ADMIN, false, tokens::delete_admin, "Delete an admin token";
    GET "/v1/config" VIEWER, false, objects::export, "The whole config as a document, without keys and certificates. With revision, as it was then";
    GET "/v1/history" VIEWER, false, history::list, "The changes of the config that can be undone, the newest first";
    GET "/v1/history/{revision}" VIEWER, false, history::get, "Who made a change of the config, and its objects";
    GET "/v1/diff" VIEWER, false, history::diff, "The objects that differ between two revisions";
    GET "/v1/problems" VIEWER, false, problems::list, "What is wrong with the cluster, and what to do about it";
    GET "/v1/audit" VIEWER, false, audit::list, "The actions of admins, the newest first";
    GET "/v1/audit/refused" VIEWER, false, audit::refused, "Requests to the admin API that the nodes have refused";
    POST "/v1/revert" OPERATOR, false, history::revert, "Undo one change of the config, and keep the later ones";
    POST "/v1/rollback" OPERATOR, false, history::rollback, "Make the whole config as it was at a revision";
    POST "/v1/confirm" OPERATOR, false, history::confirm, "Keep a change that would be reverted otherwise";
    POST "/v1/apply" OPERATOR, false, objects::apply, "Apply a document, as a whole or not at all";
    POST "/v1/explain" VIEWER, false, trial::explain, "Which route would take a request, why the others don't, and what its policies decide";
    POST "/v1/try" OPERATOR, false, trial::run, "What a route does with a request and its response";
    POST "/v1/explain/tcp" VIEWER, false, objects::explain_tcp, "Which TCP route would take a connection, and why the others don't";
    GET "/v1/health/targets" VIEWER, false, health::targets, "Which targets this node uses, and why it does not use the others";
    GET "/v1/limits" VIEWER, false, limits::used, "The rate limits that are used most, by node";
    GET "/v1/traffic" VIEWER, false, traffic::report, "Who calls what, and what fails";
    GET "/v1/traffic/compare" VIEWER, false, traffic::compare, "The traffic before and after a revision of the config";
    GET "/v1/traffic/series" VIEWER, false, traffic::series, "The traffic over time, for a chart";
    GET "/v1/traffic/unused" VIEWER, false, traffic::unused, "Routes without requests";
    GET "/v1/tap" VIEWER, false, tap::tap, "The requests of all nodes as they end, one JSON object a line. Takes when and for; with the role operator also headers and body";
    GET "/v1/usage" VIEWER, false, usage::used, "How much of each quota is used, by node";
    POST "/v1/keys" OPERATOR, false, keys::issue, "Issue a key, which is shown only once, or import one";
    POST "/v1/keys/{id}/rotate" OPERATOR, false, keys::rotate, "Replace a key: the old one expires after some time";
    GET "/v1/cache" VIEWER, false, cache::usage, "How the nodes use their caches";
    GET "/v1/cache/pages" VIEWER, false, cache::pages, "What the nodes have stored for a URL, or why nothing is";
    POST "/v1/cache/purge" OPERATOR, false, cache::purge, "Purge cached responses on all nodes";
    GET "/v1/waf/exceptions" VIEWER, false, waf::exceptions, "Exceptions that would let recent requests pass the firewall";
    GET "/v1/waf/requests/{id}" VIEWER, false, waf::explain, "Why the firewall has refused a request, or would have";
    POST "/v1/revocations" OPERATOR, false, revocations::add, "Refuse tokens that were issued until now";
    POST "/v1/issuers/{name}/rotate" ADMIN, false, revocations::rotate_issuer, "Replace the signing key of a token issuer";
    PUT "/v1/schemas/{name}" OPERATOR, false, files::put_schema, "Store a description of an API, or replace it";
    PUT "/v1/rule_sets/{name}" OPERATOR, false, files::put_rule_set, "Store rules of the firewall, or replace them";
    GET "/v1/{kind}" VIEWER, false, objects::list, "The objects of a kind, in pages; without secrets. q filters, sort sorts, and traffic=1h adds requests";
    GET "/v1/{kind}/{name}" VIEWER, false, objects::get, "One object";
    PUT "/v1/{kind}/{name}" OPERATOR, false, objects::put, "Create or replace an object";
    DELETE "/v1/{kind}/{name}" OPERATOR, false, objects::delete, "Delete an object; for a key: revoke it";
};

/// `GET /openapi.json`
async fn document(_: Arc<Node>, _: Call) -> Answer {
    // Strangers can ask for it, so all responses share the same bytes.
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| describe().to_string());
    Ok(reply::json_bytes(StatusCode::OK, DOCUMENT.as_str()))
}

/// The OpenAPI 3.1 document.
pub(super) fn describe() -> Value {
    let mut paths = Map::new();
    for operation in OPERATIONS {
        for kind in operation.kinds() {
            let path = kind.map(|kind| operation.path.replace("{kind}", kind.plural()));
            let path = path.as_deref().unwrap_or(operation.path);
            let methods = paths.entry(path).or_insert_with(|| json!({}));
            methods[operation.method.as_str().to_lowercase()] = describe_one(operation, path, kind);
        }
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Phalanx admin API",
            "version": env!("CARGO_PKG_VERSION"),
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "schemas": schema::components(&gateway::standard_policies().schemas()),
        },
    })
}

fn describe_one(operation: &Operation, path: &str, kind: Option<Kind>) -> Value {
    let placeholders = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<Value> = placeholders
        .map(|name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}}))
        .collect();
    if operation.takes_revision() {
        parameters.push(json!({
            "name": "If-Match",
            "in": "header",
            "description": "The revision for which the change is made. The answer is 412 if it is no longer the current one",
            "schema": {"type": "string", "examples": ["\"17\""]},
        }));
    }
    let reference = |name: &str| json!({"$ref": format!("#/components/schemas/{name}")});
    let problem = json!({
        "description": "The request failed, with the reason (RFC 9457)",
        "content": {"application/problem+json": {"schema": reference("Problem")}},
    });
    let mut described = json!({
        "operationId": operation_id(&operation.method, path),
        "summary": operation.summary,
        "parameters": parameters,
        "responses": {"2XX": {"description": "Done"}, "4XX": problem, "5XX": problem},
        "security": if operation.role.is_some() { json!([{"token": []}]) } else { json!([]) },
    });
    if let Some(role) = operation.role {
        described["x-phalanx-role"] = json!(role);
    }
    if operation.local {
        described["x-phalanx-socket-only"] = json!(true);
    }
    if let Some(body) = operation.body(kind) {
        described["requestBody"] = json!({"content": {"application/json": {"schema": reference(body)}}});
    }
    described
}

fn operation_id(method: &Method, path: &str) -> String {
    let words = path.split(['/', '{', '}', '.']).filter(|word| !word.is_empty() && *word != "v1");
    // `/console` and `/console/` are two operations.
    let words: Vec<&str> = words.chain(path.ends_with('/').then_some("index")).collect();
    format!("{}_{}", method.as_str().to_lowercase(), words.join("_"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_document_has_every_operation_once_and_no_other() {
        let document = describe();
        let mut described = BTreeSet::new();
        for (path, methods) in document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                assert!(described.insert((method.to_uppercase(), path.clone())));
                assert!(!operation["summary"].as_str().unwrap().is_empty());
            }
        }
        // Every described operation is handled, and every handled one is described.
        let handles = |operation: &Operation, (method, path): &(String, String)| {
            operation.method == method.as_str() && operation.arguments(path).is_some()
        };
        let mut handled = BTreeSet::new();
        for one in &described {
            let operation = OPERATIONS.iter().find(|operation| handles(operation, one)).unwrap();
            handled.insert((operation.method.to_string(), operation.path));
        }
        assert_eq!(handled.len(), OPERATIONS.len());
    }

    #[test]
    fn the_document_describes_if_match() {
        let document = describe();
        let takes = |path: &str, method: &str| {
            let parameters = document["paths"][path][method]["parameters"].as_array().unwrap();
            parameters.iter().any(|parameter| parameter["name"] == "If-Match")
        };
        assert!(takes("/v1/apply", "post") && takes("/v1/routes/{name}", "put"));
        assert!(takes("/v1/routes/{name}", "delete") && !takes("/v1/routes/{name}", "get"));
    }

    #[test]
    fn every_referenced_schema_exists() {
        fn check(value: &Value, document: &Value) {
            if let Some(Value::String(reference)) = value.get("$ref") {
                let pointer = reference.strip_prefix('#').unwrap();
                assert!(document.pointer(pointer).is_some(), "{reference}");
            }
            let fields = value.as_object().into_iter().flat_map(Map::values);
            fields.chain(value.as_array().into_iter().flatten()).for_each(|part| check(part, document));
        }
        let document = describe();
        check(&document, &document);
        let body = &document["paths"]["/v1/routes/{name}"]["put"]["requestBody"]["content"];
        assert_eq!(body["application/json"]["schema"]["$ref"], "#/components/schemas/Route");
    }

    #[test]
    fn a_path_gives_its_arguments() {
        let of = |path: &str| {
            let found =
                OPERATIONS.iter().find_map(|operation| Some((operation.path, operation.arguments(path)?)));
            found.map(|(path, arguments)| (path, arguments.join(",")))
        };
        assert_eq!(of("/v1/cluster/members/7"), Some(("/v1/cluster/members/{id}", "7".to_owned())));
        assert_eq!(of("/v1/routes"), Some(("/v1/{kind}", "routes".to_owned())));
        assert_eq!(of("/v1/routes/a"), Some(("/v1/{kind}/{name}", "routes,a".to_owned())));
        assert_eq!(of("/v1/cluster"), Some(("/v1/cluster", String::new())));
        assert_eq!(of("/v1/routes/a/b"), None);
        assert_eq!(of("/v1//a"), None);
    }
}
