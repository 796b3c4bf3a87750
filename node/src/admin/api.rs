//! The handlers of the admin API, with a file for each resource.

/// Lists the endpoints of a module. Each handler's signature determines its operation.
macro_rules! endpoints {
    ($($handler:ident),* $(,)?) => {
        pub(super) fn endpoints() -> Vec<$crate::admin::server::Endpoint> {
            vec![$($crate::admin::server::Endpoint::new($handler)),*]
        }
    };
}

mod audit;
mod backup;
mod certificates;
mod cluster;
pub(crate) mod console;
mod content;
mod effects;
mod file_lists;
mod files;
mod guard;
mod health;
mod history;
mod import;
mod keys;
mod leases;
mod limits;
mod login;
pub(super) mod metrics;
mod objects;
mod policy_stats;
mod policy_types;
mod problems;
mod requests;
mod resets;
mod revocations;
mod rollouts;
mod search;
mod secrets;
mod session;
mod status;
mod steps;
mod switches;
mod tap;
mod tokens;
mod traffic;
mod trial;
mod uploads;
mod usage;
mod violations;
mod warnings;
mod write;

use std::sync::{Arc, OnceLock};

use gateway_proxy::Catalog;
use http::StatusCode;
use model::api::{CheckLiveness, CheckReadiness, GetOpenApi, Items, ListPolicyTypes, ProbeResult};
use serde_json::Value;

pub(crate) use self::{
    guard::add_responders,
    violations::all as document_violations,
    write::{prunes_all, write_initial, write_served},
};
use crate::{
    admin::server::{Answer, ApiError, Call, Endpoint, Reply, reply},
    node::Node,
};

endpoints!(liveness, readiness, openapi, policy_types);

/// Returns all operations with their handlers. The first matching operation handles a request, so
/// `files` comes before `objects`, and a policy type can't replace an operation of the node.
pub(super) fn all_endpoints(catalog: &Catalog) -> &'static [Endpoint] {
    // A process has only one catalog.
    static ALL: OnceLock<Vec<Endpoint>> = OnceLock::new();
    let modules = [
        endpoints,
        audit::endpoints,
        backup::endpoints,
        certificates::endpoints,
        cluster::endpoints,
        console::endpoints,
        file_lists::endpoints,
        files::endpoints,
        health::endpoints,
        history::endpoints,
        import::endpoints,
        keys::endpoints,
        leases::endpoints,
        limits::endpoints,
        login::endpoints,
        metrics::endpoints,
        objects::endpoints,
        policy_stats::endpoints,
        problems::endpoints,
        requests::endpoints,
        resets::endpoints,
        revocations::endpoints,
        rollouts::endpoints,
        secrets::endpoints,
        session::endpoints,
        status::endpoints,
        switches::endpoints,
        tap::endpoints,
        tokens::endpoints,
        traffic::endpoints,
        trial::endpoints,
        uploads::endpoints,
        usage::endpoints,
    ];
    let built_in = modules.into_iter().flat_map(|endpoints| endpoints());
    ALL.get_or_init(|| {
        built_in
            .chain(catalog.endpoints().map(policy_types::adapt))
            .collect()
    })
}

/// Fails if two operations of this build have the same method and path.
pub(crate) fn check_operations(catalog: &Catalog) -> anyhow::Result<()> {
    policy_types::check_unique(all_endpoints(catalog))
}

/// Returns the OpenAPI document of this build.
pub(crate) fn openapi_document(catalog: &Catalog) -> Value {
    let endpoints = all_endpoints(catalog);
    let signatures = endpoints.iter().map(|endpoint| &endpoint.signature);
    model::api::openapi(signatures, &catalog.schemas())
}

async fn openapi(node: Arc<Node>, _: Call<GetOpenApi>) -> Answer<Value> {
    // The document is public, so it is built once and shared by all responses.
    static DOCUMENT: OnceLock<String> = OnceLock::new();
    let document = DOCUMENT.get_or_init(|| openapi_document(&node.catalog).to_string());
    Ok(Reply::raw(reply::full_body(document.as_str())))
}

async fn policy_types(node: Arc<Node>, call: Call<ListPolicyTypes>) -> Answer<Items<String>> {
    let names: Vec<&str> = if call.caller.visibility.is_all() {
        let types = node.catalog.iter();
        types.map(|policy_type| policy_type.name).collect()
    } else {
        node.catalog.types_for_teams()
    };
    reply::json(&Items {
        items: names.into_iter().map(str::to_owned).collect(),
    })
}

async fn liveness(_: Arc<Node>, _: Call<CheckLiveness>) -> Answer<ProbeResult> {
    reply::json(&ProbeResult {
        status: "ok".to_owned(),
    })
}

async fn readiness(node: Arc<Node>, _: Call<CheckReadiness>) -> Answer<ProbeResult> {
    node.ready()
        .map_err(|why| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "not_ready", why))?;
    reply::json(&ProbeResult {
        status: "ready".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::{Map, json};

    use super::*;

    /// Returns the method, the path and the description of each operation in the document.
    fn operations(document: &Value) -> impl Iterator<Item = (String, &String, &Value)> {
        document["paths"]
            .as_object()
            .unwrap()
            .iter()
            .flat_map(|(path, methods)| {
                methods
                    .as_object()
                    .unwrap()
                    .iter()
                    .map(move |(method, one)| (method.to_uppercase(), path, one))
            })
    }

    #[test]
    fn the_document_has_every_operation_once_and_no_other() {
        let mut handled = BTreeSet::new();
        let mut ids = BTreeSet::new();
        for (method, path, operation) in
            operations(&openapi_document(&policies_standard::standard()))
        {
            assert!(
                !operation["summary"].as_str().unwrap().is_empty(),
                "{method} {path}"
            );
            assert!(
                ids.insert(operation["operationId"].to_string()),
                "{method} {path}"
            );
            let mut declarations = all_endpoints(&policies_standard::standard())
                .iter()
                .map(|endpoint| &endpoint.signature.declaration);
            let found = declarations
                .position(|one| one.method == *method && one.match_path(path).is_some());
            handled.insert(found.unwrap());
        }
        assert_eq!(
            handled.len(),
            all_endpoints(&policies_standard::standard()).len()
        );
    }

    #[test]
    fn each_placeholder_is_a_parameter_and_each_parameter_is_described() {
        for (method, path, operation) in
            operations(&openapi_document(&policies_standard::standard()))
        {
            let mut rest = path.clone();
            for parameter in operation["parameters"].as_array().unwrap() {
                let is_described =
                    parameter["description"].is_string() && parameter["schema"].is_object();
                assert!(is_described, "{method} {path}: {parameter}");
                if parameter["in"] == "path" && parameter["required"] == true {
                    rest =
                        rest.replace(&format!("{{{}}}", parameter["name"].as_str().unwrap()), "");
                }
            }
            assert!(!rest.contains('{'), "{method} {path}");
        }
    }

    #[test]
    fn the_document_describes_parameters_and_responses() {
        let document = openapi_document(&policies_standard::standard());
        let takes = |path: &str, method: &str, name: &str| {
            let parameters = document["paths"][path][method]["parameters"]
                .as_array()
                .unwrap();
            parameters.iter().any(|parameter| parameter["name"] == name)
        };
        for name in ["If-Match", "wait", "confirm_within"] {
            assert!(takes("/v1/apply", "post", name) && takes("/v1/routes/{name}", "put", name));
            assert!(
                takes("/v1/routes/{name}", "delete", name)
                    && !takes("/v1/routes/{name}", "get", name)
            );
        }
        assert!(takes("/v1/traffic", "get", "since") && takes("/v1/traffic", "get", "by"));
        assert_eq!(
            document["paths"]["/v1/traffic"]["get"]["summary"],
            "Show requests and errors by route, consumer, upstream, target, node or reason"
        );

        let created = &document["paths"]["/v1/tokens"]["post"]["responses"]["201"]["content"];
        assert_eq!(
            created["application/json"]["schema"],
            json!({"$ref": "#/components/schemas/NewAdminToken"})
        );
    }

    #[test]
    fn every_referenced_schema_exists() {
        fn check(value: &Value, document: &Value) {
            if let Some(Value::String(reference)) = value.get("$ref") {
                let pointer = reference.strip_prefix('#').unwrap();
                assert!(document.pointer(pointer).is_some(), "{reference}");
            }
            let fields = value.as_object().into_iter().flat_map(Map::values);
            for part in fields.chain(value.as_array().into_iter().flatten()) {
                check(part, document);
            }
        }

        let document = openapi_document(&policies_standard::standard());
        check(&document, &document);
        let body = &document["paths"]["/v1/routes/{name}"]["put"]["requestBody"]["content"];
        assert_eq!(
            body["application/json"]["schema"]["$ref"],
            "#/components/schemas/Route"
        );
    }
}
