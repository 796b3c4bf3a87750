//! Says which file of a site a request gets.

use std::borrow::Cow;

use expression::Facts;
use gateway_core::message::reading::Reading;
use http::Method;
use model::{Name, api::ExplainRequest};

use super::Answer;
use crate::compiled::{CompiledConfig, Matched, explain::ParsedRequest, route::NewPath};

/// Has no values, so a new path can only use the variables of the route's own path.
struct NoFacts;

impl Facts for NoFacts {
    fn value(&self, _: &expression::Name) -> Option<expression::Value> {
        None
    }
}

impl CompiledConfig {
    /// Returns the path of the site's file that a request gets if the policies let it pass.
    pub fn explain_file(&self, request: &ExplainRequest) -> Option<String> {
        let request = ParsedRequest::read(request, &self.limits).ok()?;
        let found = self.find(&request.head(), &request.path, &mut Reading::default());
        let (matched, path) = found.ok()?;
        let file = self.find_answer(matched, &request, &path)?.file()?;
        Some(format!("/{}", file.path))
    }

    /// Describes how the site of a route answers a request with this normalized path.
    pub(in crate::compiled) fn describe_answer(
        &self,
        site: &Name,
        matched: Matched<'_>,
        request: &ParsedRequest,
        path: &str,
    ) -> String {
        if !is_read(&request.method) {
            return format!("respond with 405, because site {site} allows only GET and HEAD");
        }
        match self.find_answer(matched, request, path) {
            None => matched.route.action.describe(),
            Some(Answer::File(file)) => format!("serve /{} of site {site}", file.path),
            Some(Answer::Redirect) => format!("redirect to {path}/, a folder of site {site}"),
            Some(Answer::Fallback(file)) => {
                format!("serve /{}, the fallback of site {site}", file.path)
            }
            Some(Answer::NotFound { page, has_fallback }) => {
                let page = page.map_or_else(String::new, |page| format!(" and /{}", page.path));
                let hint = if has_fallback {
                    ". Its fallback needs the header `Accept: text/html`"
                } else {
                    ""
                };
                format!("respond with 404{page}, because site {site} has no such file{hint}")
            }
        }
    }

    /// Returns `None` if the site looks up no file, or if the new path needs a running request.
    fn find_answer(
        &self,
        matched: Matched<'_>,
        request: &ParsedRequest,
        path: &str,
    ) -> Option<Answer<'_>> {
        let route = matched.route;
        let site = self.site(route.site()?)?;
        if !is_read(&request.method) {
            return None;
        }
        let page = match route.new_path() {
            None => Cow::Borrowed(path),
            Some(NewPath::Rewrite(rewrite)) => rewrite.apply(path, route.prefix(matched.index)),
            Some(NewPath::Template(template)) => {
                let (page, _) = template.render(&NoFacts, matched.pattern(), path)?;
                Cow::Owned(page)
            }
        };
        let may_redirect = route.may_redirect_to_folder(path, &page);
        Some(site.answer(&page, may_redirect, &request.headers))
    }
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}
