//! Serves clients from the last config while the disk accepts no writes.

use std::{ops::ControlFlow, sync::Arc};

use anyhow::Context;
use gateway_proxy::{Catalog, Gateway};
use journal::DataDir;
use raft::Storage;
use tokio::{net::TcpListener, sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

use crate::{
    admin::{self, Outage},
    identity::NodeIdentity,
    node::sources,
    os::{
        data_dir::{self, SOCKET_FILE},
        descriptors::Descriptors,
        disk, shutdown_signal,
    },
    settings::Settings,
};

/// Serves clients from the last config while the disk accepts no writes, for example because it is
/// full. Returns `Continue` when it accepts writes again, and `Break` after a signal to stop.
///
/// # Errors
/// Fails if there is no config to serve.
pub(super) async fn serve_last_config(
    settings: &Settings,
    data: &DataDir,
    catalog: &Catalog,
    descriptors: Descriptors,
    identity: &NodeIdentity,
    error: &raft::Error,
) -> anyhow::Result<ControlFlow<()>> {
    // Without a config, the operator must see the original disk error.
    let config = Storage::last_config(data).map_err(|_| error.clone())?;
    let revision = config.revision;
    tracing::error!(
        %error,
        %revision,
        "the disk accepts no writes. Clients are served from the last config. The node rejoins \
         the other members when the disk has space again"
    );

    // The config never changes here. The sender only keeps the channel open.
    let (_config_sender, configs) = watch::channel(Arc::new(config));
    let mut proxy = settings.data_plane(data, &descriptors);
    proxy.source_answers = sources::load(data);
    let gateway = Gateway::start(
        proxy,
        catalog.clone(),
        configs,
        &gateway_proxy::Registry::new(),
    )
    .context("serve clients")?;

    let stop = CancellationToken::new();
    let api = Outage {
        descriptors,
        revision,
    };
    let mut servers = serve_admin_api(api, settings, identity, &stop).await?;

    let writable = disk::until_writable(settings.data.clone(), identity.node_id);
    let next = tokio::select! {
        () = shutdown_signal() => ControlFlow::Break(()),
        () = writable => ControlFlow::Continue(()),
    };

    gateway.drain(settings.grace).await;
    stop.cancel();
    while servers.join_next().await.is_some() {}

    // The next start would take a remaining socket for a crash.
    let _ = std::fs::remove_file(settings.data.join(SOCKET_FILE));
    Ok(next)
}

/// Serves `api` on the admin port and the local socket, until `stop` is cancelled.
async fn serve_admin_api(
    api: Outage,
    settings: &Settings,
    identity: &NodeIdentity,
    stop: &CancellationToken,
) -> anyhow::Result<JoinSet<()>> {
    let listener = TcpListener::bind(settings.admin)
        .await
        .with_context(|| format!("serve the admin API on {}", settings.admin))?;
    let tls = identity.admin_tls()?;

    let api = Arc::new(api);
    let mut servers = JoinSet::new();
    servers.spawn(admin::serve_tls(api.clone(), listener, tls, stop.clone()));
    match data_dir::listen(&settings.data.join(SOCKET_FILE)) {
        Ok(socket) => {
            servers.spawn(admin::serve_socket(api, socket, stop.clone()));
        }
        // A full file system may have no room for the socket either.
        Err(error) => tracing::warn!("the local socket is missing: {error:#}"),
    }
    Ok(servers)
}
