//! Compiled changes to headers, whose values may have expressions.
//!
//! The config is compiled once to [`CompiledHeaders`]. Fixed values are applied directly. Values
//! with expressions are first evaluated for one message to [`RenderedHeaders`], because they may
//! read the headers that they change.

mod ineffective;

use std::collections::BTreeMap;

use expression::{EvalError, Facts, Name, Scope, Template};
use http::{HeaderMap, HeaderName, HeaderValue};
use model::{TextOrSecret, check::PROTECTED_HEADERS, route::HeaderChanges};
use serde::de::IgnoredAny;

use crate::{
    message::{
        header_map::{self, AppendLine},
        secrets::{self, Secrets},
    },
    support::{DIAGNOSTIC, violations::Violations},
};

/// The maximum number of values of a header or parameter whose expression returns a list.
const VALUES_MAX: usize = 100;
/// The maximum number of bytes of all values of a header or parameter with expressions. Clients can
/// choose their content, and a head that is too long would break the connection to a target.
const VALUE_BYTES_MAX: usize = 8 * 1024;

/// Changes to headers, applied in this order: remove, set, add. Boxed because most routes have
/// none.
#[derive(Debug, Default)]
pub struct CompiledHeaders(Option<Box<HeaderLists>>);

#[derive(Debug)]
struct HeaderLists {
    /// The names in `remove` and `set`.
    removed: Box<[HeaderName]>,
    set: Box<[(HeaderName, HeaderText)]>,
    add: Box<[(HeaderName, HeaderText)]>,
    has_expressions: bool,
    /// True if a value may depend on the caller or on the request's headers.
    is_personal: bool,
}

impl HeaderLists {
    /// Returns the headers in `set` and `add`, in this order.
    fn written(&self) -> impl Iterator<Item = &(HeaderName, HeaderText)> {
        self.set.iter().chain(&self.add)
    }
}

/// The value of a header.
#[derive(Debug)]
pub enum HeaderText {
    /// The same value for every message.
    Fixed(HeaderValue),
    /// A template with expressions in braces.
    Expressions(Box<Template>),
}

/// The changes to the headers of one message.
#[derive(Debug, Default)]
pub struct RenderedHeaders {
    /// The headers that are removed or set.
    pub removed: Vec<HeaderName>,
    added: Vec<(HeaderName, HeaderValue)>,
    /// Why expressions have failed.
    pub failures: Vec<expression::Reason>,
}

impl CompiledHeaders {
    /// Compiles changes whose values are templates with expressions in braces, or secrets.
    /// `stored_secrets` is `None` for changes to a response, which must not reveal secrets.
    pub fn compile(
        spec: &HeaderChanges,
        scope: &Scope,
        stored_secrets: Option<&Secrets>,
        path: &str,
        violations: &mut Violations,
    ) -> Self {
        if *spec == HeaderChanges::default() {
            return Self(None);
        }
        ineffective::check(spec, scope, path, violations);

        let count = spec.set.len() + spec.add.len();
        if count > header_map::CONFIGURED_MAX {
            violations.add(
                path.to_owned(),
                format!("may have {} headers at most", header_map::CONFIGURED_MAX),
            );
        }

        let mut removed = Vec::with_capacity(spec.remove.len());
        for (index, name) in spec.remove.iter().enumerate() {
            let path = format!("{path}.remove[{index}]");
            if let Some(name) = header_name(name, path, violations) {
                removed.push(name);
            }
        }

        let scope_with_secrets = stored_secrets.map(|stored| secrets::extend_scope(scope, stored));
        let scope = scope_with_secrets.as_ref().unwrap_or(scope);
        let set_path = format!("{path}.set");
        let set = compile_list(&spec.set, scope, stored_secrets, &set_path, violations);
        let add_path = format!("{path}.add");
        let add = compile_list(&spec.add, scope, stored_secrets, &add_path, violations);
        // Setting a header removes its old lines, and then appends the new ones.
        removed.extend(set.iter().map(|(name, _)| name.clone()));

        let has_expressions = set
            .iter()
            .chain(&add)
            .any(|(_, text)| text.fixed().is_none());
        let variables = variable_names(&set).chain(variable_names(&add));
        let is_personal = Dependence::from_names(variables) != Dependence::None;
        Self(Some(Box::new(HeaderLists {
            removed: removed.into(),
            set,
            add,
            has_expressions,
            is_personal,
        })))
    }

    /// True if there are no changes.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// True if a value may depend on the caller.
    pub fn is_personal(&self) -> bool {
        self.0.as_ref().is_some_and(|lists| lists.is_personal)
    }

    /// True if a value has expressions.
    pub fn has_expressions(&self) -> bool {
        self.0.as_ref().is_some_and(|lists| lists.has_expressions)
    }

    /// Returns the names of the headers whose values are secrets.
    pub(super) fn secret_names(&self) -> impl Iterator<Item = &HeaderName> {
        self.0
            .iter()
            .flat_map(|lists| lists.written())
            .filter(|(_, text)| text.fixed().is_some_and(HeaderValue::is_sensitive))
            .map(|(name, _)| name)
    }

    /// Returns the variables that the expressions read.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.0
            .iter()
            .flat_map(|lists| variable_names(&lists.set).chain(variable_names(&lists.add)))
    }

    /// Returns the headers that the changes set or add.
    pub fn written(&self) -> impl Iterator<Item = &HeaderName> {
        self.0
            .iter()
            .flat_map(|lists| lists.written())
            .map(|(name, _)| name)
    }

    /// Returns the headers that the changes remove or set. The caller must remove their other
    /// spellings and their trailers from a request, before it applies the changes.
    pub fn removed(&self) -> &[HeaderName] {
        self.0.as_ref().map_or(&[], |lists| &*lists.removed)
    }

    /// Applies the changes to the headers of a message. The closure runs only if there are
    /// expressions, so that other messages need no facts. It must call [`Self::render`].
    pub fn apply(
        &self,
        headers: &mut HeaderMap,
        render: impl FnOnce(&Self, &HeaderMap) -> RenderedHeaders,
    ) {
        let Some(lists) = &self.0 else { return };
        if lists.has_expressions {
            render(self, headers).apply(headers);
            return;
        }

        for name in &lists.removed {
            headers.remove(name);
        }
        for (name, text) in lists.written() {
            if let Some(value) = text.fixed() {
                headers.append_line(name, value.clone());
            }
        }
    }

    /// Returns changes that only remove the headers in `remove` and `set`.
    pub fn removals(&self) -> RenderedHeaders {
        RenderedHeaders {
            removed: self.removed().to_vec(),
            ..RenderedHeaders::default()
        }
    }

    /// Returns the changes for one message. If an expression fails, its header is left out.
    pub fn render(&self, facts: &dyn Facts, cost_max: u64) -> RenderedHeaders {
        let Some(lists) = &self.0 else {
            return RenderedHeaders::default();
        };
        let count = lists.set.len() + lists.add.len();
        let mut added = Vec::with_capacity(count);
        let mut failures = Vec::new();

        // The expressions share the cost limit equally.
        let cost_per_header = cost_max / u64::try_from(count.max(1)).unwrap_or(u64::MAX);
        for (name, text) in lists.written() {
            match text.values(name, facts, cost_per_header) {
                Ok(values) => added.extend(values.into_iter().map(|value| (name.clone(), value))),
                Err(error) => {
                    tracing::debug!(
                        target: DIAGNOSTIC,
                        header = %name,
                        failure = %error,
                        "an expression has failed"
                    );
                    failures.push(error.reason());
                }
            }
        }

        RenderedHeaders {
            removed: lists.removed.to_vec(),
            added,
            failures,
        }
    }
}

/// Compiles the headers of `set` or `add`. Invalid headers are reported, and left out.
fn compile_list(
    spec: &BTreeMap<String, TextOrSecret>,
    scope: &Scope,
    stored_secrets: Option<&Secrets>,
    path: &str,
    violations: &mut Violations,
) -> Box<[(HeaderName, HeaderText)]> {
    let mut headers = Vec::with_capacity(spec.len());
    for (name, value) in spec {
        let path = format!("{path}.{name}");
        let text = match (value, stored_secrets) {
            (TextOrSecret::Text(text), _) => HeaderText::compile(text, scope, &path, violations),
            (TextOrSecret::Secret(secret), Some(stored_secrets)) => {
                secrets::header_value(secret, stored_secrets, &path, violations)
                    .map(HeaderText::Fixed)
            }
            (TextOrSecret::Secret(_), None) => {
                let message = "can't be a secret, because clients would get it: write a string";
                violations.add(path.clone(), message.to_owned());
                None
            }
        };
        let name = header_name(name, path, violations);
        if let Some(name) = name
            && let Some(text) = text
        {
            headers.push((name, text));
        }
    }
    headers.into_boxed_slice()
}

/// Returns the variables that the expressions of these headers read.
fn variable_names(texts: &[(HeaderName, HeaderText)]) -> impl Iterator<Item = &Name> {
    texts.iter().flat_map(|(_, text)| match text {
        HeaderText::Fixed(_) => &[][..],
        HeaderText::Expressions(template) => template.names(),
    })
}

/// Returns the values of a header or query parameter.
///
/// # Errors
///
/// Fails if an expression fails, or if the values are too many or too long.
pub fn render_limited(
    template: &Template,
    facts: &dyn Facts,
    cost_max: u64,
) -> Result<Vec<String>, EvalError> {
    let values = template.render_all(facts, cost_max)?;
    let bytes: usize = values.iter().map(String::len).sum();
    if values.len() > VALUES_MAX || bytes > VALUE_BYTES_MAX {
        let error = EvalError::invalid("the value has more than 100 elements or 8 KiB");
        return Err(error.with_names(template.names()));
    }
    Ok(values)
}

/// What makes messages differ between clients that request the same URL. Each variant restricts
/// caching more than the previous one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dependence {
    /// Nothing.
    #[default]
    None,
    /// The caller. A cache can store a copy for each caller.
    Caller,
    /// Request headers, or the client's address. No cache can store the response.
    Request,
}

impl Dependence {
    /// Returns the dependence of expressions that read these variables.
    pub fn from_names<'n>(names: impl IntoIterator<Item = &'n Name>) -> Self {
        names
            .into_iter()
            .map(Self::from_name)
            .max()
            .unwrap_or_default()
    }

    fn from_name(name: &Name) -> Self {
        match name.as_str() {
            "request.headers" | "request.cookies" | "request.address" | "request.id" => {
                Self::Request
            }
            _ if name.root() == "caller" => Self::Caller,
            _ => Self::None,
        }
    }
}

impl RenderedHeaders {
    /// Applies the changes.
    pub fn apply(self, headers: &mut HeaderMap) {
        for name in &self.removed {
            headers.remove(name);
        }
        for (name, value) in self.added {
            headers.append_line(name, value);
        }
    }
}

impl HeaderText {
    /// Compiles a template with expressions in braces. Valid JSON is taken literally.
    fn compile(text: &str, scope: &Scope, path: &str, violations: &mut Violations) -> Option<Self> {
        let is_json =
            text.starts_with(['[', '{']) && serde_json::from_str::<IgnoredAny>(text).is_ok();
        let has_braces = text.contains(['{', '}']);
        if is_json || !has_braces {
            return header_value(text, path, violations).map(Self::Fixed);
        }

        let template = violations.compile_template(path, text, scope)?;
        Self::from_template(template, path, violations)
    }

    /// Converts a template, and validates it as a header value if it has no expressions.
    pub fn from_template(
        template: Template,
        path: &str,
        violations: &mut Violations,
    ) -> Option<Self> {
        match template.as_literal() {
            Some(literal) => header_value(literal, path, violations).map(Self::Fixed),
            None => Some(Self::Expressions(Box::new(template))),
        }
    }

    fn fixed(&self) -> Option<&HeaderValue> {
        match self {
            Self::Fixed(value) => Some(value),
            Self::Expressions(_) => None,
        }
    }

    /// Returns the header's values for one message. A list repeats the header, and `null` omits it.
    ///
    /// # Errors
    ///
    /// Fails if an expression fails, or if the values are invalid, too many or too long.
    pub fn values(
        &self,
        name: &HeaderName,
        facts: &dyn Facts,
        cost_max: u64,
    ) -> Result<Vec<HeaderValue>, EvalError> {
        let template = match self {
            Self::Fixed(value) => return Ok(vec![value.clone()]),
            Self::Expressions(template) => template,
        };
        let texts = render_limited(template, facts, cost_max)?;
        let values: Result<Vec<_>, _> = texts
            .into_iter()
            .map(base::header_value::from_text)
            .collect();
        values.map_err(|_| {
            EvalError::invalid(format!("the value of the header {name} is not valid"))
                .with_names(template.names())
        })
    }
}

/// Parses a header name in the config. Names that the gateway sets itself are violations.
pub fn header_name(name: &str, path: String, violations: &mut Violations) -> Option<HeaderName> {
    match HeaderName::from_bytes(name.as_bytes()) {
        Ok(name) if PROTECTED_HEADERS.contains(&name.as_str()) => {
            violations.add(
                path,
                format!("the gateway sets {name} itself, so it can't be changed"),
            );
            None
        }
        Ok(name) => Some(name),
        Err(_) => {
            violations.add(path, format!("{name:?} is not a valid header name"));
            None
        }
    }
}

/// Parses a header with a fixed value in the config, with the rules of [`header_name`].
pub fn header(
    name: &str,
    value: &str,
    path: String,
    violations: &mut Violations,
) -> Option<(HeaderName, HeaderValue)> {
    let value = header_value(value, &path, violations)?;
    Some((header_name(name, path, violations)?, value))
}

/// Parses a fixed header value in the config.
pub(super) fn header_value(
    value: &str,
    path: &str,
    violations: &mut Violations,
) -> Option<HeaderValue> {
    let parsed = base::header_value::from_text(value).ok();
    if parsed.is_none() {
        violations.add(
            path.to_owned(),
            format!("{value:?} is not a valid header value"),
        );
    }
    parsed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_removed_set_and_added_in_that_order() {
        let mut violations = Violations::default();
        let text = r#"{"remove":["A","b"],"set":{"b":"1","c":"1"},"add":{"c":"2","d":"3"}}"#;
        let compiled = CompiledHeaders::compile(
            &serde_json::from_str(text).unwrap(),
            &Scope::new(),
            None,
            "h",
            &mut violations,
        );
        let mut headers = HeaderMap::new();
        for name in ["a", "b", "c", "d"] {
            headers
                .try_append(HeaderName::from_static(name), HeaderValue::from_static("0"))
                .unwrap();
        }
        compiled.apply(&mut headers, |_, _| {
            unreachable!("there are no expressions")
        });

        let values = |name| {
            headers
                .get_all(name)
                .iter()
                .map(|v| v.to_str().unwrap())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (values("a"), values("b"), values("c"), values("d")),
            (vec![], vec!["1"], vec!["1", "2"], vec!["0", "3"])
        );

        let text = r#"{"remove":["a b","Content-Length"],"set":{"host":"x"},"add":{"x":"a\nb","y":{"secret":"s"}}}"#;
        CompiledHeaders::compile(
            &serde_json::from_str(text).unwrap(),
            &Scope::new(),
            None,
            "h",
            &mut violations,
        );

        let paths: Vec<String> = violations
            .into_vec()
            .into_iter()
            .map(|violation| violation.path)
            .collect();
        assert_eq!(
            paths,
            [
                "h.remove[0]",
                "h.remove[1]",
                "h.set.host",
                "h.add.x",
                "h.add.y"
            ]
        );
    }
}
