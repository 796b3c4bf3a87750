//! Evaluates the conditions (`when`) of a route's upstreams, after its policies.

use expression::Reason;
use gateway_core::{
    message::{error::ErrorResponse, reading::Ambiguous},
    support::DIAGNOSTIC,
};
use gateway_routes::route::{Candidates, UpstreamConditions};
use policy::{BodyUse, Exchange, Verdict, host::Resume};

use super::{Rejection, authorize::decide, services::Services};

impl Services {
    /// Returns the upstreams that may get a request. A condition that fails is false.
    ///
    /// # Errors
    /// 404 if there are none, 400 for an ambiguous request, and the errors of
    /// [`Exchange::load_body`].
    pub(super) async fn find_candidates(
        &self,
        conditions: &UpstreamConditions,
        exchange: &mut Exchange<'_>,
    ) -> Result<Candidates, Rejection> {
        exchange.enter_route();
        let body_use = BodyUse::of(conditions.names());
        if let Some(wait) = exchange.load_body(body_use).map_err(Rejection::Refusal)? {
            // The body is read with the same limits as for a policy.
            let step = |exchange: &mut Exchange<'_>, resume: Option<Resume>| match resume {
                Some(resume) => resume(exchange),
                None => Ok(exchange.load_body(body_use)?.unwrap_or(Verdict::Pass)),
            };
            decide(&self.deadlines, exchange, wait, step)
                .await
                .map_err(Rejection::Refusal)?;
        }

        let selected = conditions.select(|program| {
            match exchange.condition(program, exchange.method.as_str())? {
                // A condition that is too expensive must not count as false. Otherwise a client
                // could choose the fallback by padding its body.
                Err(failure)
                    if failure.reason() == Reason::Cost
                        && BodyUse::of(program.names()) != BodyUse::None =>
                {
                    Err(Ambiguous::in_body(
                        "the body has too many parts to choose an upstream",
                    ))
                }
                Err(failure) => {
                    tracing::debug!(
                        target: DIAGNOSTIC,
                        %failure,
                        "the condition of an upstream has failed"
                    );
                    Ok(false)
                }
                Ok(is_true) => Ok(is_true),
            }
        });
        let selected = selected.map_err(|ambiguous| Rejection::Refusal(ambiguous.refusal()))?;
        selected.ok_or(Rejection::Error(ErrorResponse::NO_ROUTE))
    }
}
