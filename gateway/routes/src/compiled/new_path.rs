//! Path templates for rewrites and redirects, which may contain expressions and a query.

use std::borrow::Cow;

use expression::{COST_ON_WORKER, Facts, Name, Program, Scope, Spelling, Template};
use gateway_core::{
    message::{
        path::{self, RawPath},
        pattern::PathPattern,
        query_edit,
    },
    support::{DIAGNOSTIC, violations::Violations},
};
use model::{route::PathRewrite, template};

/// A path template for a rewrite or redirect that has expressions or a query.
#[derive(Debug)]
pub struct NewPathTemplate {
    path: Template,
    query: Option<Template>,
    /// True if the path may have encoded and double slashes.
    is_raw: bool,
}

impl NewPathTemplate {
    /// Compiles a new path. Returns `None` if it is invalid, or has neither expressions nor a
    /// query.
    pub(crate) fn compile(
        spec: &PathRewrite,
        is_raw: bool,
        scope: &Scope,
        location: &str,
        violations: &mut Violations,
    ) -> Option<Self> {
        let PathRewrite::Full(text) = spec else {
            return None;
        };
        // Braces enclose expressions, and `?` begins a query.
        if !text.contains(['{', '}', '?']) {
            return None;
        }

        let template::PathAndQuery { path, query } = template::split_query(text);
        let location = format!("{location}.full");
        let mut compile = |text| violations.compile_template(&location, text, scope);

        // The errors of the query are reported even if the path is invalid.
        let path = compile(path);
        let query = match query {
            Some(query) => Some(compile(query)?),
            None => None,
        };
        Some(Self {
            path: path?,
            query,
            is_raw,
        })
    }

    /// Returns the variables that the expressions read.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Name> {
        self.path
            .names()
            .iter()
            .chain(self.query.iter().flat_map(Template::names))
    }

    /// Returns the path and query for a request with this path, which matches `pattern`. Returns
    /// `None` if an expression fails, or if the result has dot segments.
    pub fn render(
        &self,
        facts: &dyn Facts,
        pattern: &PathPattern,
        path: &str,
    ) -> Option<(String, Option<String>)> {
        // A captured path variable is inserted unchanged, because it can span several segments.
        let captured_variable = |program: &Program| {
            pattern
                .variable(path_variable_name(program.text())?, path)
                .map(str::to_owned)
        };
        let rendered = self
            .path
            .render_path_with(facts, COST_ON_WORKER, &captured_variable);
        let log_failure =
            |failure| tracing::debug!(target: DIAGNOSTIC, %failure, "the path can't be built");
        let new_path = self.validate(rendered.map_err(log_failure).ok()?)?;

        let Some(query) = &self.query else {
            return Some((new_path, None));
        };
        let rendered = query.render_query(facts, COST_ON_WORKER);
        let new_query = rendered.map_err(log_failure).ok()?;
        Some((new_path, Some(new_query)))
    }

    /// Returns a rendered path in the form for the target, or `None` if it is not safe to forward.
    fn validate(&self, rendered: String) -> Option<String> {
        if self.is_raw {
            RawPath::read(&rendered).ok()?;
            return Some(rendered);
        }

        // An expression must not allow path traversal.
        let has_dot_segment = rendered
            .split('/')
            .any(|segment| matches!(segment, "." | ".."));
        if has_dot_segment {
            return None;
        }
        path::normalise(&rendered).ok().map(Cow::into_owned)
    }
}

/// Returns the name in `request.params.NAME` or `request.params['NAME']`.
fn path_variable_name(expression: &str) -> Option<&str> {
    let rest = expression.trim().strip_prefix("request.params")?;
    let quoted = |quote: char| {
        rest.strip_prefix('[')?
            .strip_suffix(']')?
            .strip_prefix(quote)?
            .strip_suffix(quote)
    };
    let name = rest
        .strip_prefix('.')
        .or_else(|| quoted('\''))
        .or_else(|| quoted('"'))?;
    let is_identifier = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_identifier.then_some(name)
}

/// Joins the rewritten query with the client's query. A client parameter is dropped if the
/// rewritten query has the same name in any spelling, because many targets use the last value.
pub fn join_queries(new: Option<String>, client: Option<&str>) -> Option<Cow<'_, str>> {
    let Some(mut joined) = new.filter(|new| !new.is_empty()) else {
        return client.map(Cow::Borrowed);
    };

    let new_names: Vec<Cow<'_, str>> = joined.split('&').map(query_edit::name).collect();
    let is_overridden = |sent: &str| {
        new_names
            .iter()
            .any(|name| Spelling::Parameter.matches(sent, name))
    };
    let client_pairs = query_edit::without(client.unwrap_or_default(), is_overridden);
    for pair in client_pairs {
        joined.push('&');
        joined.push_str(&pair);
    }
    Some(Cow::Owned(joined))
}

#[cfg(test)]
mod tests {
    use base::clock::Timestamp;
    use http::{HeaderMap, Method};
    use policy::facts::{MessageFacts, Params, RequestView, head_scope};

    use super::*;

    fn render(pattern: &str, text: &str, path: &str) -> Option<String> {
        let mut violations = Violations::default();
        let pattern = PathPattern::compile(
            Some(&serde_json::from_str(pattern).unwrap()),
            false,
            "p",
            &mut violations,
        )
        .unwrap();
        assert!(pattern.matches(path), "{path}");

        let spec = PathRewrite::Full(text.to_owned());
        let new =
            NewPathTemplate::compile(&spec, false, head_scope(), "p", &mut violations).unwrap();
        let request = RequestView {
            method: &Method::GET,
            scheme: "http",
            host: "h",
            path,
            query: None,
            headers: &HeaderMap::new(),
            secrets: policy::message::AddedSecrets::NONE,
            params: Params::Pattern(&pattern),
            address: None,
            id: None,
            caller: None,
            labels: policy::directory::LabelSource::None,
            now: Timestamp::EPOCH,
        };
        let (path, query) = new.render(&MessageFacts::head(request), &pattern, path)?;
        Some(query.map_or(path.clone(), |query| format!("{path}?{query}")))
    }

    #[test]
    fn parts_of_the_matched_path_can_be_used() {
        let users = r#"{"regex":"/users/(.+)/(?<tab>.+)"}"#;
        let rest = r#"{"regex":"/something(/|$)(.*)"}"#;
        let template = r#"{"template":"/files/{user}/{path...}"}"#;
        for (pattern, text, path, new) in [
            (
                users,
                "/v2/profile?user={request.params['1']}&tab={request.params.tab}",
                "/users/a&b/c%20d",
                "/v2/profile?user=a%26b&tab=c%20d",
            ),
            (
                rest,
                "/{request.params['2']}",
                "/something/a/b%20c",
                "/a/b%20c",
            ),
            (rest, "/{request.params['2']}", "/something", "/"),
            (
                template,
                "/{request.params.user}/x/{request.params.path}",
                "/files/u/a/b",
                "/u/x/a/b",
            ),
            (template, "/fixed?all=1", "/files/u/a", "/fixed?all=1"),
        ] {
            assert_eq!(render(pattern, text, path).as_deref(), Some(new), "{text}");
        }

        // A part of a segment could be a dot segment at another position.
        assert_eq!(
            render(
                r#"{"regex":"/pub(.*)"}"#,
                "/x/{request.params['1']}",
                "/pub../admin"
            ),
            None
        );
        assert_eq!(render(users, "/{request.params.other}", "/users/a/b"), None);
    }

    #[test]
    fn the_queries_of_the_client_and_of_the_new_path_are_joined() {
        for (new, client, joined) in [
            (Some("a=1"), Some("b=2"), Some("a=1&b=2")),
            (Some("a=1"), Some("a=2&b&%61=3&a"), Some("a=1&b")),
            (Some("a=1"), Some("A=2&a[]=3&b;a=4"), Some("a=1&b%3Ba=4")),
            (Some("a=1"), None, Some("a=1")),
            (Some(""), Some("b"), Some("b")),
            (None, Some(""), Some("")),
            (None, None, None),
        ] {
            assert_eq!(
                join_queries(new.map(str::to_owned), client).as_deref(),
                joined,
                "{new:?} {client:?}"
            );
        }
    }
}
