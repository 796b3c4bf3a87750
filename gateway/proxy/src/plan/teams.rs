//! Keeps the objects and requests of other owners out of the reports for a team (ADR 0150).

use gateway_core::message::{matcher::Head, path};
use model::{Config, Kind, Name, Scope, Violation, api::ExplainRequest};

use crate::plan::{Plan, explain::ParsedRequest};

impl Plan {
    /// False if the scope is a team, and the request has another owner. An invalid request has no
    /// owner.
    pub fn may_explain(&self, request: &ExplainRequest, scope: &Scope) -> bool {
        let parsed = ParsedRequest::read(request, &self.limits).ok();
        parsed.is_none_or(|parsed| self.is_in_scope(&parsed.head(), scope))
    }

    /// True if a caller with this scope may see the request. Its path is as the client sent it.
    pub(crate) fn is_in_scope(&self, head: &Head<'_>, scope: &Scope) -> bool {
        let normalised = path::normalise(head.path);
        let path = normalised.as_deref().unwrap_or(head.path);
        scope.is_all() || self.router.owner_of(head.host, path) == scope.owner()
    }
}

/// Returns the name of an object, or `platform` or `kubernetes` if it is outside the scope. No
/// object of a team can have these names, because they have no dot.
pub(crate) fn visible_name(name: &Name, scope: &Scope) -> Name {
    if scope.includes(name.as_str()) {
        return name.clone();
    }
    let owner = if name.belongs_to_controller() {
        "kubernetes"
    } else {
        "platform"
    };
    Name::new(owner).expect("is a valid name")
}

/// Returns a violation as a team may read it. The errors of its own objects name no foreign ones.
/// `configs` are the configs before and after the change, which may create or delete the object.
pub(crate) fn redact(violation: Violation, scope: &Scope, configs: [&Config; 2]) -> Violation {
    let path = &violation.path;
    // A path such as `schemas` stands for the number of the team's objects of that kind.
    let is_count = Kind::ALL
        .into_iter()
        .any(|kind| kind.plural() == path.as_str());
    let is_visible = configs
        .iter()
        .any(|config| config.is_visible_path(scope, path));
    if is_count || is_visible {
        return violation;
    }
    Violation {
        path: String::new(),
        message: "an object of the platform has an error that blocks this change: ask the \
                  platform to run `gwctl doctor`"
            .to_owned(),
    }
}

#[cfg(test)]
mod tests;
