//! Real SDKs use the recipes for LLMs, MCP, webhooks and external processors. The checks are in the
//! scripts in `tests/peers`.

use phalanx_tests::{Cluster, cluster::gwnode};
use serde_json::{Value, json};

use super::grpc_and_soap::python;

/// Runs a script against a new cluster with `count` nodes.
fn run_script(script: &str, count: usize) {
    let cluster = Cluster::form(count);
    let gwctl = gwnode().with_file_name("gwctl");
    let nodes: Value = cluster
        .nodes
        .iter()
        .map(|node| {
            json!({
                "gwctl": gwctl,
                "socket": node.admin.socket(),
                "proxy": node.proxy.to_string(),
            })
        })
        .collect();

    // The SDKs would use a proxy that the environment names.
    let status = python(script)
        .arg(nodes.to_string())
        .env("no_proxy", "*")
        .status()
        .unwrap();
    assert!(
        status.success(),
        "{script} failed; its output has the reason"
    );
}

#[test]
#[ignore = "needs Python with openai and anthropic: run `cargo xtask test`"]
fn all_nodes_count_the_tokens_that_the_llm_sdks_report() {
    run_script("llm_clients.py", 3);
}

#[test]
#[ignore = "needs Python with mcp: run `cargo xtask test`"]
fn a_forbidden_mcp_tool_runs_in_no_spelling() {
    run_script("mcp_tools.py", 1);
}

#[test]
#[ignore = "needs Python with stripe and standardwebhooks: run `cargo xtask test`"]
fn only_valid_webhooks_of_the_sdks_reach_the_target() {
    run_script("webhook_senders.py", 1);
}

#[test]
#[ignore = "needs Envoy, and Python with grpcio and xds-protos: run `cargo xtask test`"]
fn processors_work_as_in_the_recipe_and_as_behind_envoy() {
    run_script("processors.py", 1);
}
