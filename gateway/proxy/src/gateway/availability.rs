//! Checks the upstreams of a config that need not be installed.

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use futures::{StreamExt, stream};
use gateway_core::support::{limits::Limits, timer};
use model::{Name, Objects, Upstream};
use tokio::runtime::{Builder, LocalOptions};
use upstream::{
    Client,
    client::SharedState,
    health::availability::{self, DefaultCheck},
};

use super::Gateway;
use crate::plan::Plan;

/// The maximum number of upstreams that are checked at the same time.
const CONCURRENCY: usize = 32;

impl Gateway {
    /// Returns an upstream in `checks` that has no working target, with its config from `specs`.
    /// The checks have their own thread and connections, and don't change the health of targets.
    pub fn find_down_upstream(
        &self,
        specs: Objects<Upstream>,
        checks: BTreeMap<Name, DefaultCheck>,
    ) -> impl Future<Output = Option<Name>> + use<> {
        let plan = self.plan();
        let checking = panics::spawn_blocking(move || {
            let runtime = Builder::new_current_thread()
                .enable_all()
                .build_local(LocalOptions::default())
                .ok()?;
            runtime.block_on(find_down(&plan, &specs, &checks))
        });
        async move { checking.await.ok().flatten() }
    }
}

async fn find_down(
    plan: &Plan,
    specs: &Objects<Upstream>,
    checks: &BTreeMap<Name, DefaultCheck>,
) -> Option<Name> {
    timer::refresh();
    let limits = Limits::clone(&plan.limits);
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
            plan.compile_upstream(name, spec, None).ok()
        };
        let is_down = availability::is_down(client, compile, default_check).await;
        is_down.then_some(name)
    });
    let mut results = checking.buffer_unordered(CONCURRENCY);
    while let Some(down) = results.next().await {
        if down.is_some() {
            return down.cloned();
        }
    }
    None
}
