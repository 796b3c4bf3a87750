//! The stand-in for a stored policy that this build can't compile.

use model::Code;

use crate::{Exchange, Policy, Reason, Refusal, Verdict};

/// Refuses all requests, because a route is never served without a policy that it names.
#[derive(Debug)]
pub(super) struct ClosedPolicy;

impl Policy for ClosedPolicy {
    fn request(&self, _: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        Err(Refusal::new(
            Code::Unavailable,
            Reason::PolicyRemoved,
            "This route is not available.",
        ))
    }
}
