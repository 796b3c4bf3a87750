//! The policy type `ext-proc`.

use std::sync::Arc;

use model::{Config, Kind, Name, policy::Reference, upstream::Protocol};
use policy::{
    BuildContext, BuildResult, Declaration, Dependence, Exchange, Policy, PolicyType, Refusal, Stage,
    Verdict, Violations,
};

use crate::{
    request,
    spec::{Processor, Spec},
};

/// A shared handle to the policy. An exchange holds it, because the Plan may be dropped first.
#[derive(Debug)]
pub(crate) struct ExtProc(Arc<Processor>);

impl PolicyType for ExtProc {
    const NAME: &'static str = "ext-proc";
    const EXAMPLE: &'static str = "{upstream: processor, request: buffered}";
    const STAGE: Stage = Stage::Process;
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        Ok(Arc::new(Self(Arc::new(spec.compile(context)?))))
    }

    fn references(spec: &Spec) -> Vec<Reference> {
        vec![Reference::new("upstream", Kind::Upstream, &spec.upstream)]
    }

    /// gRPC needs HTTP/2. A change of either the policy or its upstream can break this rule.
    fn check_object(kind: Kind, name: &Name, config: &Config, violations: &mut Violations) {
        let lacks_http2 = |upstream: &str| {
            config.upstreams.get(upstream).is_some_and(|entry| entry.spec.protocol != Protocol::Http2)
        };
        match kind {
            Kind::Policy => {
                let upstream = config.policies.get(name).and_then(|entry| upstream_of(&entry.spec));
                if let Some(upstream) = upstream.filter(|upstream| lacks_http2(upstream)) {
                    let message =
                        format!("gRPC needs HTTP/2: give the upstream {upstream} `protocol: http2`");
                    violations.add(format!("policies.{name}.upstream"), message);
                }
            }
            Kind::Upstream if lacks_http2(name.as_str()) => {
                let mut policies = config.policies.iter();
                if let Some((user, _)) =
                    policies.find(|(_, entry)| upstream_of(&entry.spec) == Some(name.as_str()))
                {
                    let message = format!("must be http2, because the policy {user} calls it with gRPC");
                    violations.add(format!("upstreams.{name}.protocol"), message);
                }
            }
            _ => {}
        }
    }
}

/// Returns the processor's upstream if the policy has this type.
fn upstream_of(policy: &model::Policy) -> Option<&str> {
    if policy.kind == ExtProc::NAME { policy.body.get("upstream")?.as_str() } else { None }
}

impl Policy for ExtProc {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        Ok(request::begin(&self.0, exchange))
    }

    fn declare(&self) -> Declaration {
        // A processor may read and change anything.
        Declaration { dependence: Dependence::Request, ..Declaration::default() }
    }
}
