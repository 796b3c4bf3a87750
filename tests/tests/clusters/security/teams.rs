//! Teams share a cluster, and can't reach each other's objects or traffic.

mod diagnosis;
mod failover;
mod files;
mod leaks;
mod recipe;
mod refusals;

use std::fs;

use phalanx_tests::{
    Cluster,
    gwctl::Gwctl,
    http::{self, Answer},
    until_true,
};
use serde_json::{Value, json};

/// The host that the teams share.
const HOST: &str = "api.example";

/// Creates an operator's token for a team, and returns a `gwctl` that uses it.
fn log_in(cluster: &Cluster, platform: &Gwctl, team: &str) -> Gwctl {
    let command = format!("token create --role operator --team {team} --label {team}-ci");
    let created = platform.json(&command);
    let dir = platform.contexts.with_file_name(team);
    fs::create_dir(&dir).unwrap();
    Gwctl::with_token(&dir, cluster, created["token"].as_str().unwrap())
}

/// Returns the text of a document with these sections.
fn document(mut sections: Value) -> String {
    sections["version"] = json!(1);
    sections.to_string()
}

/// Applies a document with these sections, and returns the revision when all nodes serve it.
fn apply(gwctl: &Gwctl, sections: Value) -> u64 {
    let ran = gwctl.feed("apply -f - --wait all -o json", &document(sections));
    assert_eq!(ran.code, 0, "{ran:?}");
    let applied: Value = serde_json::from_str(&ran.out).unwrap();
    applied["revision"].as_u64().unwrap()
}

/// Returns a route with these fields for a prefix of [`HOST`].
fn route(prefix: &str, mut fields: Value) -> Value {
    fields["hosts"] = json!([HOST]);
    fields["match"] = json!([{"path": {"prefix": prefix}}]);
    fields
}

/// Returns a route that responds with this status.
fn fixed_route(prefix: &str, status: u16) -> Value {
    route(prefix, json!({"respond": {"status": status}}))
}

/// Sends a request for [`HOST`] to the first node.
fn get(cluster: &Cluster, path: &str, key: Option<&str>) -> Answer {
    let mut headers = vec![("host", HOST)];
    headers.extend(key.map(|key| ("x-api-key", key)));
    http::get(cluster.nodes[0].proxy, path, &headers).unwrap()
}

fn wait_for_status(cluster: &Cluster, path: &str, key: Option<&str>, status: u16) {
    until_true(&format!("{path} gets {status}"), || {
        get(cluster, path, key).status == status
    });
}
