//! Applies the changes of a route, which may contain expressions.

use expression::{COST_ON_WORKER, Facts};
use gateway_core::message::{
    body::ResponseBody,
    changed_body,
    changes::{CompiledHeaders, RenderedHeaders},
    error::ErrorResponse,
    reason::Reason,
};
use gateway_routes::{CompiledRoute, Matched, new_path::NewPathTemplate};
use http::{HeaderMap, Response, StatusCode};
use model::Code;
use policy::facts::MessageFacts;

use super::{Flow, Rejection, RequestTarget};

impl Flow<'_> {
    /// Applies the route's configured changes to a response.
    pub(super) fn finish_route_response(
        &self,
        route: &CompiledRoute,
        mut response: Response<ResponseBody>,
    ) -> Response<ResponseBody> {
        self.change_response_headers(&route.response, &mut response);
        response
    }

    /// Applies the route's changes to the response headers.
    #[inline]
    pub(super) fn change_response_headers(
        &self,
        changes: &CompiledHeaders,
        response: &mut Response<ResponseBody>,
    ) {
        changed_body::OriginalType::record(response, changes);
        let status = response.status();
        changes.apply(response.headers_mut(), |changes, headers| {
            self.render(changes, Some((status, headers)))
        });
        if changes.is_personal() {
            changed_body::make_private(response);
        }
    }

    /// Renders the new path and query of a request from a template.
    pub(super) fn render_path(
        &self,
        template: &NewPathTemplate,
        Matched { route, index, .. }: Matched<'_>,
        target: &RequestTarget<'_>,
    ) -> Result<(String, Option<String>), Rejection> {
        let pattern = &route.matches[index].path;
        let rendered = match &self.request {
            Some(request) => {
                template.render(&MessageFacts::head(request.view()), pattern, &target.path)
            }
            None => template.render(&NoFacts, pattern, &target.path),
        };
        rendered.ok_or_else(|| {
            let text = "The request lacks something that the gateway needs for the path.";
            ErrorResponse::refusal(Code::Invalid, Reason::Invalid, text, None).into()
        })
    }

    /// Evaluates the expressions in the route's header changes.
    pub(super) fn render(
        &self,
        changes: &CompiledHeaders,
        response: Option<(StatusCode, &HeaderMap)>,
    ) -> RenderedHeaders {
        match &self.request {
            Some(request) => {
                let facts = MessageFacts {
                    response,
                    ..MessageFacts::head(request.view())
                };
                changes.render(&facts, COST_ON_WORKER)
            }
            // Before the policies, only the literal values are known.
            None => changes.render(&NoFacts, COST_ON_WORKER),
        }
    }
}

/// Has no values, so every expression that reads a variable fails.
pub(super) struct NoFacts;

impl Facts for NoFacts {
    fn value(&self, _: &expression::Name) -> Option<expression::Value> {
        None
    }
}
