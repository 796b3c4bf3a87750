//! Checks the upstreams of a config that need not be installed.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
};

use futures::{StreamExt, stream};
use gateway_core::support::{limits::Limits, timer};
use gateway_routes::CompiledConfig;
use model::{Name, Objects, Upstream};
use tokio::runtime::{Builder, LocalOptions};
use upstream::{
    Client,
    client::SharedState,
    health::availability::{self, DefaultCheck},
};

use super::Gateway;

/// The maximum number of upstreams that are checked at the same time.
const CONCURRENCY: usize = 32;

impl Gateway {
    /// Returns the upstreams in `checks` that have no working target, with their configs in `specs`.
    /// The checks have their own thread and connections, and don't change the health of targets.
    pub fn find_down_upstreams(
        &self,
        specs: Objects<Upstream>,
        checks: BTreeMap<Name, DefaultCheck>,
    ) -> impl Future<Output = BTreeSet<Name>> + use<> {
        let compiled = self.compiled_config();
        let checking = panics::spawn_blocking(move || {
            let runtime = Builder::new_current_thread()
                .enable_all()
                .build_local(LocalOptions::default())
                .ok()?;
            Some(runtime.block_on(find_down(&compiled, &specs, &checks)))
        });
        async move { checking.await.ok().flatten().unwrap_or_default() }
    }
}

async fn find_down(
    compiled: &CompiledConfig,
    specs: &Objects<Upstream>,
    checks: &BTreeMap<Name, DefaultCheck>,
) -> BTreeSet<Name> {
    timer::refresh();
    let limits = Limits::clone(&compiled.limits);
    let shared = SharedState::new(&limits);
    let worker_index = 0;
    let worker_count = 1;
    let client = &Rc::new(Client::new(
        worker_index,
        worker_count,
        limits,
        Arc::default(),
        Arc::default(),
        &shared,
    ));

    let checking = stream::iter(checks).map(|(name, default_check)| async move {
        let compile = || {
            let spec = &specs.get(name)?.spec;
            compiled.compile_upstream(name, spec, None).ok()
        };
        let is_down = availability::is_down(client, compile, default_check).await;
        is_down.then(|| name.clone())
    });
    let results: Vec<Option<Name>> = checking.buffer_unordered(CONCURRENCY).collect().await;
    results.into_iter().flatten().collect()
}
