//! Keeps the request headers of a required processor from the filters of a route from Kubernetes.
//!
//! The controller closes a rule that undoes any other required policy. But only a request shows
//! which headers a processor changes. So the data plane restores these headers. Otherwise every
//! rule with a header filter would have to be closed.

use gateway_core::message::{header_map::AppendLine, headers::remove_spellings};
use gateway_routes::Matched;
use http::{HeaderMap, HeaderName};
use model::Name;
use policy::notes::PersonalChanges;

use super::Flow;

/// The headers that a processor has set or removed.
pub(super) struct ProcessedHeaders<'f> {
    names: &'f [HeaderName],
    lines: HeaderMap,
}

impl Flow<'_> {
    /// Copies the headers that the route must not change, if there are any.
    #[inline]
    pub(super) fn save_processed_headers(
        &self,
        matched: Matched<'_>,
        headers: &HeaderMap,
    ) -> Option<ProcessedHeaders<'_>> {
        matched.route.kubernetes()?;
        let names = &self.hooks.notes.get::<PersonalChanges>()?.headers;
        if !matched
            .policies()
            .any(|name| self.is_required_processor(name))
        {
            return None;
        }

        let mut lines = HeaderMap::new();
        for (name, value) in headers.iter().filter(|(name, _)| names.contains(name)) {
            lines.append_line(name, value.clone());
        }
        Some(ProcessedHeaders { names, lines })
    }

    fn is_required_processor(&self, name: &Name) -> bool {
        let policy = self.compiled.policies.get(name);
        let mut requirements = self.compiled.config.requirements.values();
        policy.is_some_and(|policy| policy.declaration().changes_any_request_header)
            && requirements.any(|entry| entry.spec.policies.contains(name))
    }
}

impl ProcessedHeaders<'_> {
    /// Undoes all later changes to these headers.
    pub(super) fn restore(self, headers: &mut HeaderMap) {
        remove_spellings(headers, self.names);
        for (name, value) in &self.lines {
            headers.append_line(name, value.clone());
        }
    }
}
