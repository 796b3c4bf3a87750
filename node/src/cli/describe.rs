//! `gwnode describe`: the declarations of this build as JSON. `cargo xtask generate` writes the
//! schema of the config, the console's types and the tables of the docs from them.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use clap::Args;
use gateway_proxy::{Catalog, Reason, Registry};
use model::api::{CommonParameters, InitCluster, InitRequest};
use serde_json::{Value, json};

use crate::{
    admin,
    cli::{local, terminal},
    run,
    settings::RawSettings,
};

/// The time limit for starting the node.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Prints the description. Creates the directory `data` for a temporary node.
pub(crate) async fn run(data: PathBuf, catalog: Catalog) -> anyhow::Result<()> {
    let metrics = list_metrics(&data, catalog.clone()).await?;
    let schema = model::schema::document(&catalog.schemas());
    let openapi = admin::openapi_document(&catalog);
    let reasons: Vec<_> = Reason::all().map(Reason::help).collect();
    terminal::print(json!({
        "schema": schema, "openapi": openapi, "settings": list_settings(), "metrics": metrics,
        "reasons": reasons, "team_policy_types": catalog.types_for_teams(),
    }));
    Ok(())
}

fn list_settings() -> Vec<Value> {
    let command = RawSettings::augment_args(clap::Command::new("run"));
    let describe = |argument: &clap::Arg| {
        json!({
            "name": argument.get_id().as_str(),
            "flag": argument.get_long(),
            "variable": argument.get_env().and_then(|name| name.to_str()),
            "group": argument.get_help_heading(),
            "help": argument.get_help().map(ToString::to_string),
        })
    };
    command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set())
        .map(describe)
        .collect()
}

/// Each part of a node registers its metrics when it starts, so this runs a cluster of one node.
async fn list_metrics(data: &Path, catalog: Catalog) -> anyhow::Result<Vec<Value>> {
    // Fails if the directory exists, which protects the data of a real node.
    std::fs::create_dir(data).with_context(|| format!("create {}", data.display()))?;
    let mut settings = RawSettings::default().check()?;
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    settings.proxy = vec![any_port];
    settings.peer = any_port;
    settings.admin = any_port;
    settings.data = data.to_owned();
    settings.options.workers = 1;

    let registry = Registry::new();
    tokio::select! {
        stopped = Box::pin(run::run(settings, catalog, registry.clone(), None)) => {
            stopped?;
            bail!("the node was stopped");
        }
        formed = form_cluster(data) => formed?,
    }

    let registered = registry.descs().into_iter().map(
        |desc| json!({"name": desc.fq_name, "labels": desc.variable_labels, "help": desc.help}),
    );
    let computed = admin::computed_metrics()
        .map(|(name, help)| json!({"name": name, "labels": [], "help": help}));
    Ok(registered.chain(computed).collect())
}

/// Forms a cluster as soon as the node answers.
async fn form_cluster(data: &Path) -> anyhow::Result<()> {
    // No other node joins, so nothing connects to this address.
    let request = InitRequest {
        advertise: Some("127.0.0.1:1".to_owned()),
    };
    let defaults = CommonParameters::default();
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match local::ask(data, &InitCluster {}, &request, &defaults).await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() > deadline => return Err(error.context("form a cluster")),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}
