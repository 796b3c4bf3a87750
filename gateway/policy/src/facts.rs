//! The values of the variables in policy and route expressions.

mod decision;
mod request;
pub(crate) mod variables;

use std::sync::LazyLock;

use expression::{Domain, EvalError, Facts, Name, ParsedExpression, Scope, Value};
use gateway_core::support::budget::ComputationBudget;
use http::{HeaderMap, StatusCode};

use self::variables::{FACTS, Fact, fact};
use crate::caller::CallerFact;
pub use decision::Decision;
pub use request::{FactSet, Params, RequestCopy, RequestView};

static HEAD_SCOPE: LazyLock<Scope> = LazyLock::new(|| {
    let mut scope = Scope::new().request();
    for (name, fact) in FACTS {
        let domain = match fact {
            Fact::Caller(CallerFact::Consumer) => Domain::Name,
            Fact::Caller(CallerFact::Groups) => Domain::Names,
            Fact::Caller(CallerFact::Key) => Domain::Text,
            Fact::Caller(CallerFact::Scopes) => Domain::Texts,
            // The issuer of a token chooses the types of its claims.
            Fact::Caller(_) | Fact::CallerLabels => Domain::Any,
            Fact::Now => Domain::Number,
            _ => continue,
        };
        scope = scope.value_in(name, domain);
    }
    scope
});
static REQUEST_SCOPE: LazyLock<Scope> = LazyLock::new(|| HEAD_SCOPE.clone().value("body"));
static BODY_SCOPE: LazyLock<Scope> = LazyLock::new(|| {
    HEAD_SCOPE
        .clone()
        .value("body")
        .value_in("raw_body", Domain::Bytes)
});

/// Returns the variables for an expression about a request whose body is not read.
pub fn head_scope() -> &'static Scope {
    &HEAD_SCOPE
}

/// Returns the variables for an expression about a request.
pub fn request_scope() -> &'static Scope {
    &REQUEST_SCOPE
}

/// Returns the variables for a decision that may use `body` and `raw_body`. They have values after
/// [`Exchange::load_body`](crate::Exchange::load_body).
pub fn body_scope() -> &'static Scope {
    &BODY_SCOPE
}

/// True if an expression reads the id of the caller's API key, in any spelling. The tokens of
/// `token-issuer` have that id in the claim `key`.
pub fn reads_key_id(text: &str) -> bool {
    let Some(parsed) = ParsedExpression::new(text) else {
        return false;
    };
    parsed.member_uses("caller").iter().any(|used| {
        let path: Vec<&str> = used.path.iter().map(String::as_str).collect();
        matches!(path.as_slice(), ["key", ..] | ["claims", "key", ..])
    })
}

/// Returns the value of a response header. Several lines become one, separated by commas.
/// `Set-Cookie` is a list, because its values contain commas (RFC 9110, section 5.3). Bytes that
/// are not UTF-8 become U+FFFD.
pub fn header(headers: &HeaderMap, name: &str) -> Option<Value> {
    let mut lines = headers
        .get_all(name)
        .iter()
        .map(|value| String::from_utf8_lossy(value.as_bytes()))
        .peekable();
    if name.eq_ignore_ascii_case("set-cookie") {
        // A missing header is `None`, and not an empty list.
        lines.peek()?;
        return Some(lines.collect());
    }

    let first = lines.next()?;
    let Some(second) = lines.next() else {
        return Some(first.into());
    };
    let mut joined = format!("{first}, {second}");
    for line in lines {
        joined.push_str(", ");
        joined.push_str(&line);
    }
    Some(joined.into())
}

/// A request, and possibly its response, as expressions see them.
#[derive(Debug, Clone, Copy)]
pub struct MessageFacts<'r> {
    /// The request.
    pub request: RequestView<'r>,
    /// The status and the headers of the response, once there is one.
    pub response: Option<(StatusCode, &'r HeaderMap)>,
    /// The body that is being changed.
    pub body: Option<&'r Value>,
    /// Set on a helper thread.
    pub budget: Option<&'r ComputationBudget>,
}

impl<'r> MessageFacts<'r> {
    /// Returns the facts about the head of a request.
    pub fn head(request: RequestView<'r>) -> Self {
        Self {
            request,
            response: None,
            body: None,
            budget: None,
        }
    }
}

impl Facts for MessageFacts<'_> {
    fn value(&self, name: &Name) -> Option<Value> {
        match fact(name)? {
            Fact::Body => self.body.cloned(),
            Fact::Status => self
                .response
                .map(|(status, _)| i64::from(status.as_u16()).into()),
            fact => self.request.value(fact),
        }
    }

    fn entry(&self, name: &Name, key: &str) -> Result<Option<Value>, EvalError> {
        match fact(name) {
            Some(Fact::ResponseHeaders) => {
                Ok(self.response.and_then(|(_, headers)| header(headers, key)))
            }
            Some(fact) => self.request.entry(fact, key),
            None => Ok(None),
        }
    }

    fn search_size(&self, name: &Name) -> usize {
        fact(name).map_or(0, |fact| self.request.search_size(fact))
    }

    fn is_cancelled(&self) -> bool {
        self.budget.is_some_and(ComputationBudget::is_cancelled)
    }

    fn reserve(&self, bytes: usize) -> bool {
        self.budget
            .is_none_or(|budget| budget.reserve(bytes).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_lines_of_a_header_become_one_except_for_cookies() {
        let mut headers = HeaderMap::new();
        for (name, line) in [
            ("vary", "a"),
            ("vary", "b"),
            ("set-cookie", "a=1; Expires=Tue, 01"),
            ("set-cookie", "b=2"),
        ] {
            headers.try_append(name, line.parse().unwrap()).unwrap();
        }

        let json =
            |name| header(&headers, name).map(|value| String::from_utf8(value.to_json()).unwrap());
        assert_eq!(json("vary").as_deref(), Some("\"a, b\""));
        assert_eq!(
            json("Set-Cookie").as_deref(),
            Some(r#"["a=1; Expires=Tue, 01","b=2"]"#)
        );
        assert_eq!(
            header(&HeaderMap::new(), "set-cookie").map(|value| value.to_json()),
            None
        );
    }

    #[test]
    fn every_name_of_the_scopes_has_its_fact() {
        let names: Vec<String> = request_scope()
            .clone()
            .response()
            .names()
            .iter()
            .map(|name| name.as_str().to_owned())
            .collect();
        assert_eq!(names, FACTS.map(|(name, _)| name));
        assert_eq!(request_scope().names().len(), FACTS.len() - 2);
    }
}
