//! The policy type `ext-proc`.

use std::sync::Arc;

use model::{Config, Kind, policy::Reference};
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Policy, PolicyType, Refusal, Stage, Verdict,
};

use crate::{
    request,
    spec::{Mode, Processor, Spec},
};

/// A shared handle to the policy. An exchange holds it, because it can outlive a config change.
#[derive(Debug)]
pub(crate) struct ExtProc(Arc<Processor>);

impl PolicyType for ExtProc {
    const NAME: &'static str = "ext-proc";
    const EXAMPLE: &'static str = "{upstream: processor, request: buffered}";
    const STAGE: Stage = Stage::Process;
    // A team's processor could read and answer requests before a required `waf` or `transform`.
    const IS_FOR_TEAMS: bool = false;
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        Ok(Arc::new(Self(Arc::new(spec.compile(context)?))))
    }

    fn is_weakened(old: &Spec, new: &Spec, _: [&Config; 2]) -> bool {
        new.skips_more_than(old)
    }

    fn references(spec: &Spec) -> Vec<Reference> {
        vec![Reference::new("upstream", Kind::Upstream, &spec.upstream)]
    }
}

impl Policy for ExtProc {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        Ok(request::begin(&self.0, exchange))
    }

    fn declare(&self) -> Declaration {
        let http2_upstreams = vec![self.0.upstream.clone()];
        let [request, response] = self.0.modes;
        // A processor may change anything, so this declaration is incomplete. The policy chain
        // then finds the changes by comparing each request before and after this policy.
        Declaration {
            http2_upstreams,
            marks_personal_responses: true,
            changes_any_request_header: request != Mode::None,
            changes_any_response_header: response != Mode::None,
            changes_status: response != Mode::None,
            changes_request_body: request.includes_body(),
            changes_response_body: response.includes_body(),
            ..Declaration::default()
        }
    }
}
