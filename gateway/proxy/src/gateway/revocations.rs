//! Lets revocations take effect while a config is compiled (docs/adr/0069).

use std::{pin::pin, sync::Arc, time::Duration};

use model::Config;
use tokio::{sync::watch, time::timeout};

use super::Installer;
use crate::plan::{Plan, install::CompileError};

/// How often the installer looks for revocations during a compilation.
const INTERVAL: Duration = Duration::from_millis(100);

impl Installer {
    /// Like [`Self::install`], but runs `compile` on another thread. Until that ends, the active
    /// Plan gets the revocations of the newest of `configs`.
    pub(super) async fn install_while_revoking(
        &self,
        config: Arc<Config>,
        configs: &watch::Receiver<Arc<Config>>,
        compile: impl FnOnce(&Plan, &Config) -> Result<Plan, CompileError> + Send + 'static,
    ) {
        let mut compiling = pin!(panics::spawn_blocking({
            let old = self.plan.load_full();
            let config = config.clone();
            move || panics::catch(|| compile(&old, &config))
        }));

        let mut overtaking: Option<Arc<Config>> = None;
        let joined = loop {
            if let Ok(joined) = timeout(INTERVAL, &mut compiling).await {
                break joined;
            }
            let newest = configs.borrow().clone();
            if overtaking
                .as_ref()
                .is_some_and(|seen| Arc::ptr_eq(seen, &newest))
            {
                continue;
            }

            let active = self.plan.load_full();
            if let Some(next) = with_revocations(&active, &newest) {
                self.activate(&active, next);
                self.revoked.send_replace(newest.revision);
            }
            overtaking = Some(newest);
        };

        // The task only fails if the runtime stops.
        if let Ok(compiled) = joined {
            self.finish_install(&config, compiled, overtaking.as_deref());
        }
    }
}

/// Returns `plan` without the access that `newer` has revoked, or `None` if that can't be compiled.
fn with_revocations(plan: &Plan, newer: &Config) -> Option<Plan> {
    let installing = || plan.install(&plan.config().with_revocations_of(newer));
    panics::catch(installing).ok()?.ok()
}

/// Returns `new` with the revocations that the `active` Plan has got from `overtaking`, if any.
pub(super) fn carry_over(active: &Plan, new: Plan, overtaking: Option<&Config>) -> Plan {
    let Some(overtaking) = overtaking else {
        return new;
    };
    let revoked = with_revocations(&new, overtaking);
    let mut next = revoked.unwrap_or(new);
    // Both Plans have counted on from the same version, so they could have the same number.
    next.access_version = active.access_version + 1;
    next
}

#[cfg(test)]
mod tests {
    use arc_swap::ArcSwap;
    use gateway_core::observe::metrics::Registry;
    use model::{Kind, Name};
    use serde_json::json;
    use upstream::sources::Sources;

    use super::*;
    use crate::plan::testing::put;

    #[tokio::test]
    async fn a_revocation_takes_effect_during_a_compilation_and_stays_after_it() {
        let first = Config::default().with_ops(&[put(Kind::Consumer, "a", &json!({}))]);
        let route = json!({"respond": {"status": 200}});
        let slow = Arc::new(first.with_ops(&[put(Kind::Route, "r", &route)]));
        let revoking = slow.with_ops(&[put(Kind::Consumer, "a", &json!({"disabled": true}))]);
        let revision = revoking.revision;

        let plan = Plan::empty().install(&first).unwrap();
        let plan = Arc::new(ArcSwap::from_pointee(plan));
        let (sources, _unresolved) = Sources::new();
        let installer = Installer::new(plan.clone(), sources, &Registry::new()).unwrap();
        let consumer = Name::new("a").unwrap();
        let has_access = || {
            plan.load()
                .config()
                .grants_access(Kind::Consumer, &consumer)
        };

        let (publish, configs) = watch::channel(slow.clone());
        let (release, released) = std::sync::mpsc::channel::<()>();
        let compile = move |old: &Plan, config: &Config| {
            released.recv().unwrap();
            old.install(config)
        };
        let installing = installer.install_while_revoking(slow.clone(), &configs, compile);
        publish.send_replace(Arc::new(revoking));
        let mut revoked = installer.revoked.subscribe();
        let observing = async {
            revoked
                .wait_for(|revoked| *revoked == revision)
                .await
                .unwrap();
            let had_access = has_access();
            release.send(()).unwrap();
            had_access
        };

        let ((), had_access) = tokio::join!(installing, observing);
        assert!(!had_access);
        assert!(!has_access());
        assert_eq!(plan.load().revision(), slow.revision);
    }
}
