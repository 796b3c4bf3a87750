//! Serves a request from the files of a site.

mod body;
mod cache;
mod conditions;
mod encoding;
mod ranges;
mod response;

use std::borrow::Cow;

use gateway_core::message::{body::ResponseBody, error::ErrorResponse, reason::Reason};
use gateway_routes::{Matched, route::NewPath};
use http::{Method, Response, request::Parts};
use model::{Code, Name};

use self::{cache::Source, response::SiteRequest};
use super::{Flow, Rejection, RequestTarget};

impl Flow<'_> {
    /// Returns the response of a route's site. `new_path` is the path that a policy has set.
    pub(super) async fn serve_site(
        &mut self,
        name: &Name,
        head: &Parts,
        matched: Matched<'_>,
        target: &RequestTarget<'_>,
        new_path: Option<&str>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let route = matched.route;
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Ok(self.finish_route_response(route, response::method_not_allowed()));
        }

        let compiled = self.compiled;
        let site = compiled.site(name).ok_or_else(unreadable)?;
        let page = match (new_path, route.new_path()) {
            (Some(from_policy), _) => Cow::Borrowed(from_policy),
            (None, None) => Cow::Borrowed(&*target.path),
            (None, Some(NewPath::Rewrite(rewrite))) => {
                rewrite.apply(&target.path, route.prefix(matched.index))
            }
            (None, Some(NewPath::Template(template))) => {
                let (path, _) = self.render_path(template, matched, target)?;
                Cow::Owned(path)
            }
        };
        let may_redirect = new_path.is_none() && route.may_redirect_to_folder(&target.path, &page);
        let answer = site.answer(&page, may_redirect, &head.headers);

        let request = SiteRequest {
            head,
            target,
            source: Source {
                contents: &compiled.config.contents,
                holder: &site.holder,
            },
            is_protected: self.is_protected(matched, target),
            is_read_by_hook: self.hooks.delivery().is_some() || self.hooks.needs_whole_body(None),
        };
        let mut response = request.respond(answer).await?;
        // A shared response is watched later, by `finish`, after the hooks have run.
        if !self.hooks.is_response_shared() {
            self.watch_access(response.body_mut());
        }
        Ok(self.finish_route_response(route, response))
    }

    /// True if a policy or mTLS decides who gets the response.
    fn is_protected(&self, matched: Matched<'_>, target: &RequestTarget<'_>) -> bool {
        let compiled = self.compiled;
        let mut policies = matched
            .policies()
            .filter_map(|name| compiled.policies.get(name));
        policies.any(|policy| policy.stage.decides_access())
            || compiled.certificates.requires_client(&target.host)
    }
}

/// Returns the error for a file or a list of files that this node can't read.
fn unreadable() -> ErrorResponse {
    let detail = "The gateway can't read the files of this site.";
    ErrorResponse::refusal(Code::Unavailable, Reason::Internal, detail, None)
}
