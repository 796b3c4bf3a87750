//! The policy type `cache`, as the gateway sees it.

use std::sync::Arc;

use cache_engine::status::CACHE_STATUS;
use policy::{
    BuildContext, BuildResult, Declaration, Error, Exchange, LogField, Policy, PolicyType, Refusal,
    Review, Shadow, Stage, StartContext, StateMap, Verdict, Violations,
    admin::Endpoint,
    caller::CallerFact,
    cluster::{Cluster, ControlPlane},
    message::changed_body,
};

use crate::{
    admin::{self, invalidation},
    key::Owner,
    node::NodeCache,
    serve::{Cache, OUTCOME},
    spec::{Spec, TYPE_NAME},
};

/// A shared handle to the policy. Requests hold it, because they can outlive a config change.
#[derive(Debug)]
pub(crate) struct CachePolicy(Arc<Cache>);

impl PolicyType for CachePolicy {
    const NAME: &'static str = TYPE_NAME;
    const EXAMPLE: &'static str = r#"{ttl: {"200": 30s, "404": 5s}}"#;
    const STAGE: Stage = Stage::Cache;
    const IS_FOR_TEAMS: bool = true;
    const SHADOW: Shadow = Shadow::Absent;
    const IS_FOR_STEPS: bool = true;
    const ONE_PER_ROUTE: Option<&'static str> = Some("of type cache");
    const LOG_FIELDS: &'static [LogField] = &[OUTCOME];
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let settings = spec.compile(&mut violations);
        violations.into_result()?;

        let version = changed_body::version(&context.fields_json());
        let counts = context.stats.extension();
        let node = context.state();
        let cache = Cache {
            name: context.name.clone(),
            version,
            settings,
            counts,
            node,
        };
        Ok(Arc::new(CachePolicy(Arc::new(cache))))
    }

    fn review(spec: &Spec, review: &mut Review) {
        spec.review(review);
    }

    fn start(node: &mut StartContext<'_>) -> Result<(), Error> {
        let cache = Arc::new(NodeCache::new(node.limits, node.policies.clone()));
        node.state.insert(cache.clone());
        Ok(cache.register_metrics(node.registry)?)
    }

    fn connect(state: &StateMap, cluster: &Arc<dyn Cluster>, control: &mut ControlPlane) {
        let cache = state.get().unwrap_or_default();
        admin::add_responders(&mut control.responders, &cache, cluster);
        invalidation::connect(cache, cluster.clone(), control);
    }

    fn endpoints() -> Vec<Endpoint> {
        admin::endpoints()
    }
}

impl Policy for CachePolicy {
    fn declare(&self) -> Declaration {
        let settings = &self.0.settings;
        let mut needs = Vec::new();
        let mut varies_by = Vec::new();
        for owner in &settings.owners {
            match owner {
                Owner::Consumer => needs.push(CallerFact::Consumer),
                Owner::Group => needs.push(CallerFact::Groups),
                Owner::Subject => needs.push(CallerFact::Subject),
                Owner::Header(name) => varies_by.push(name.clone()),
            }
        }

        let response_headers = if settings.has_status_header {
            vec![CACHE_STATUS]
        } else {
            Vec::new()
        };
        Declaration {
            needs,
            reads: varies_by.clone(),
            varies_by,
            response_headers,
            dependence: settings.dependence(),
            ..Declaration::complete()
        }
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        self.0.request(exchange)
    }
}
