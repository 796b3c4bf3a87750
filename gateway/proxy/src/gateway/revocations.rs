//! Lets revocations take effect while a config is compiled
//! (docs/design/authentication.md#quick-revocations).

use std::{pin::pin, sync::Arc, time::Duration};

use gateway_routes::{CompiledConfig, install::CompileError};
use model::{Config, Kind, objects::Diff};
use tokio::{sync::watch, time::timeout};

use super::Installer;

/// How often the installer looks for revocations during a compilation.
const INTERVAL: Duration = Duration::from_millis(100);

impl Installer {
    /// Like [`Self::install`], but runs `compile` on another thread. Until that ends, the active
    /// compiled config gets the revocations of the newest of `configs`.
    pub(super) async fn install_while_revoking(
        &self,
        config: Arc<Config>,
        configs: &watch::Receiver<Arc<Config>>,
        compile: impl FnOnce(&CompiledConfig, &Config) -> Result<CompiledConfig, CompileError>
        + Send
        + 'static,
    ) {
        let mut compiling = pin!(panics::spawn_blocking({
            let old = self.compiled.load_full();
            let config = config.clone();
            move || panics::catch(|| compile(&old, &config))
        }));

        let mut seen: Option<Arc<Config>> = None;
        // `config` with all revocations so far. The newest config alone may no longer show one, as
        // after the deletion of a policy whose key was rotated.
        let mut overtaking: Option<Config> = None;
        let joined = loop {
            if let Ok(joined) = timeout(INTERVAL, &mut compiling).await {
                break joined;
            }
            let newest = configs.borrow().clone();
            if seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, &newest)) {
                continue;
            }

            let revoked = overtaking.as_ref().unwrap_or(&*config);
            let revoked = revoked.with_revocations_of(&newest);
            let active = self.compiled.load_full();
            let mut served = active.config().with_revocations_of(&newest);
            // If `config` moves an alias of a consumer, its later deletion looks like a renaming.
            for diff in config.consumers.diff(&revoked.consumers) {
                if let Diff::Removed(name, _) = diff {
                    served.remove(Kind::Consumer, name);
                }
            }
            if let Some(next) = try_install(&active, &served) {
                self.activate(&active, next);
                self.revoked.send_replace(newest.revision);
            }
            overtaking = Some(revoked);
            seen = Some(newest);
        };

        // The task only fails if the runtime stops.
        if let Ok(result) = joined {
            self.finish_install(&config, result, overtaking.as_ref());
        }
    }
}

/// Compiles `config`, or returns `None` if that fails.
fn try_install(compiled: &CompiledConfig, config: &Config) -> Option<CompiledConfig> {
    panics::catch(|| compiled.install(config)).ok()?.ok()
}

/// Returns `new` with the revocations that the `active` compiled config has got from `overtaking`,
/// if any.
pub(super) fn carry_over(
    active: &CompiledConfig,
    new: CompiledConfig,
    overtaking: Option<&Config>,
) -> CompiledConfig {
    let Some(overtaking) = overtaking else {
        return new;
    };
    let revoked = try_install(&new, &new.config().with_revocations_of(overtaking));
    let mut next = revoked.unwrap_or(new);
    // Both compiled configs have counted on from the same version, so they could have the same
    // number.
    next.access_version = active.access_version + 1;
    next.protections_version = active.protections_version + 1;
    next
}

#[cfg(test)]
mod tests {
    use arc_swap::ArcSwap;
    use gateway_core::observe::metrics::Registry;
    use model::{Name, Op};
    use serde_json::json;
    use testkit::put;
    use upstream::sources::Sources;

    use super::*;

    /// Installs `slow` over `first`, and publishes the `later` configs during its compilation.
    /// Returns the served configs at the end of that compilation, and after it.
    async fn overtake(first: &Config, slow: &Config, later: &[Config]) -> [Config; 2] {
        let compiled = CompiledConfig::new(policies_standard::standard())
            .install(first)
            .unwrap();
        let compiled = Arc::new(ArcSwap::from_pointee(compiled));
        let (sources, _unresolved) = Sources::new();
        let installer = Installer::new(compiled.clone(), sources, &Registry::new()).unwrap();
        let served = || Config::clone(compiled.load().config());

        let slow = Arc::new(slow.clone());
        let (publish, configs) = watch::channel(slow.clone());
        let (release, released) = std::sync::mpsc::channel::<()>();
        let compile = move |old: &CompiledConfig, config: &Config| {
            released.recv().unwrap();
            old.install(config)
        };
        let installing = installer.install_while_revoking(slow.clone(), &configs, compile);
        let mut revoked = installer.revoked.subscribe();
        let observing = async {
            for config in later {
                publish.send_replace(Arc::new(config.clone()));
                let is_reached = |revision: &model::Revision| *revision == config.revision;
                revoked.wait_for(is_reached).await.unwrap();
            }
            let during = served();
            release.send(()).unwrap();
            during
        };

        let ((), during) = tokio::join!(installing, observing);
        assert_eq!(compiled.load().revision(), slow.revision);
        [during, served()]
    }

    #[tokio::test]
    async fn a_revocation_takes_effect_during_a_compilation_and_stays_after_it() {
        let first = Config::default().with_ops(&[put(Kind::Consumer, "a", &json!({}))]);
        let route = json!({"respond": {"status": 200}});
        let slow = first.with_ops(&[put(Kind::Route, "r", &route)]);
        let disabled = slow.with_ops(&[put(Kind::Consumer, "a", &json!({"disabled": true}))]);
        // This config no longer shows the revocation. Its grant waits for its own installation.
        let enabled = disabled.with_ops(&[put(Kind::Consumer, "a", &json!({}))]);

        for served in overtake(&first, &slow, &[disabled, enabled]).await {
            assert!(!served.grants_access(Kind::Consumer, &Name::new("a").unwrap()));
        }
    }

    #[tokio::test]
    async fn a_consumer_is_deleted_while_the_move_of_its_alias_is_compiled() {
        let name = Name::new("a").unwrap();
        let with_alias = json!({"aliases": ["x"]});
        let first = Config::default().with_ops(&[put(Kind::Consumer, "a", &with_alias)]);
        let slow = first.with_ops(&[
            put(Kind::Consumer, "a", &json!({})),
            put(Kind::Consumer, "b", &with_alias),
        ]);
        let deleted = slow.with_ops(&[Op::Delete {
            kind: Kind::Consumer,
            name: name.clone(),
        }]);

        for served in overtake(&first, &slow, &[deleted]).await {
            assert!(!served.grants_access(Kind::Consumer, &name));
        }
    }

    #[test]
    fn open_streams_are_checked_again_after_an_overtaken_installation() {
        let mut active = CompiledConfig::new(policies_standard::standard());
        active.access_version = 7;
        let next = carry_over(&active, active.clone(), Some(&Config::default()));
        assert_ne!(next.access_version, active.access_version);
    }
}
