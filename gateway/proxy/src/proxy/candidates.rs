//! Evaluates the conditions (`when`) of a route's upstreams, after its policies.

use expression::Reason;
use gateway_core::message::{error::ErrorResponse, reading::Ambiguous, refusal::Refusal};
use model::Name;
use policy::{
    BodyUse, Policy,
    exchange::{Exchange, Verdict},
};

use super::{Rejection, services::Services};
use crate::plan::route::{Candidates, UpstreamConditions};

/// Loads the body for the conditions. As a policy, it waits with the same limits as the others.
#[derive(Debug)]
struct BodyLoader<'r> {
    route: &'r Name,
    form: BodyUse,
}

impl Policy for BodyLoader<'_> {
    fn name(&self) -> &Name {
        self.route
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        Ok(exchange.load_body(self.form)?.unwrap_or(Verdict::Pass))
    }
}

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
        let loader = BodyLoader { route: exchange.route, form: BodyUse::of(conditions.names()) };
        if let Some(wait) = exchange.load_body(loader.form).map_err(Rejection::Refusal)? {
            self.decide(&loader, exchange, wait).await.map_err(Rejection::Refusal)?;
        }
        let selected =
            conditions.select(|program| match exchange.condition(program, exchange.method.as_str())? {
                // Otherwise a client could choose the fallback by padding its body.
                Err(failure)
                    if failure.reason() == Reason::Cost && BodyUse::of(program.names()) != BodyUse::None =>
                {
                    Err(Ambiguous::in_body("the body has too many parts to choose an upstream"))
                }
                result => Ok(result.unwrap_or(false)),
            });
        let selected = selected.map_err(|ambiguous| Rejection::Refusal(ambiguous.refusal()))?;
        selected.ok_or(Rejection::Error(ErrorResponse::NO_ROUTE))
    }
}
