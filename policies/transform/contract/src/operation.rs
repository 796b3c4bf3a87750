//! Validates requests and responses against one operation of an OpenAPI document.

mod collect;
mod compile;
mod variants;

use std::{collections::HashMap, sync::Arc};

use http::{HeaderMap, header::CONTENT_TYPE};
use jsonschema::paths::LocationSegment;

pub(crate) use compile::{Compiled, compile};

use crate::{
    VIOLATIONS_MAX, Violation,
    body::Body,
    budget::{self, Brief, CheckBudget, Meter},
    expected,
    parameter::{Head, Location, Parameter},
    validators::{Validators, Values},
};

/// The statuses that HTTP itself causes, or a server in front of the operation: conditions and
/// ranges, authentication, limits of size and rate, and outages (RFC 9110, section 15; RFC 6585).
/// Descriptions rarely list them, and clients must see them to react correctly.
const PROTOCOL_STATUSES: [u16; 17] = [
    304, 401, 407, 408, 411, 412, 413, 414, 416, 421, 425, 426, 429, 431, 502, 503, 504,
];
const OK: u16 = 200;
const PARTIAL_CONTENT: u16 = 206;
/// Comparing this many bytes of query names is one step of the work budget.
const NAME_BYTES_PER_STEP: usize = 16;

/// The rules for an operation.
#[derive(Debug)]
pub(crate) struct Rules {
    parameters: Vec<Parameter>,
    body: Option<Body>,
    /// The compiled request schemas, which all operations of the document share.
    requests: Arc<Validators>,
    /// The rules for responses, if they are checked.
    responses: Option<Responses>,
    /// See [`Operation::is_left_out`].
    is_left_out: bool,
}

/// The rules for the responses of an operation.
#[derive(Debug)]
pub(crate) struct Responses {
    /// By status: `200`, `2XX` or `default`.
    statuses: HashMap<String, Response>,
    validators: Arc<Validators>,
}

/// The rules for the responses with one status.
#[derive(Debug, Default)]
pub(crate) struct Response {
    headers: Vec<Parameter>,
    body: Option<Body>,
}

/// The operation that a request matched.
#[derive(Debug, Clone)]
pub struct Operation {
    rules: Arc<Rules>,
    /// The path variables, still percent-encoded.
    path: Vec<String>,
    /// True if the request should have a body.
    expects_body: bool,
}

impl Rules {
    /// Returns the names of the parameters at this location.
    pub(crate) fn names(&self, location: Location) -> impl Iterator<Item = &str> {
        self.parameters
            .iter()
            .filter(move |parameter| parameter.location == location)
            .map(|parameter| parameter.name.as_str())
    }

    /// Returns the rules for bodies that all must match one schema.
    pub(crate) fn for_schema(schema: Validators) -> Self {
        Self {
            parameters: Vec::new(),
            body: Some(Body::json()),
            requests: Arc::new(schema),
            responses: None,
            is_left_out: false,
        }
    }
}

impl Operation {
    pub(crate) fn new(rules: &Arc<Rules>, method: &str, path: Vec<String>) -> Self {
        Self {
            rules: rules.clone(),
            path,
            expects_body: matches!(method, "POST" | "PUT" | "PATCH"),
        }
    }

    /// True if the operation is [unsupported](crate::Contract::unsupported). Its rules are
    /// incomplete, so its requests must be refused.
    pub fn is_left_out(&self) -> bool {
        self.rules.is_left_out
    }

    /// True if both are the same operation of the document. Their path variables may differ.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.rules, &other.rules)
    }

    /// True if a short check finds that a path variable is invalid.
    pub fn refuses_path(&self) -> bool {
        let violations = self.check_head(None, &HeaderMap::new(), &Brief);
        violations
            .iter()
            .any(|violation| violation.location.starts_with("path."))
    }

    /// Returns the violations in the path, the query and the headers, up to [`VIOLATIONS_MAX`].
    pub fn check_head(
        &self,
        query: Option<&str>,
        headers: &HeaderMap,
        budget: &dyn CheckBudget,
    ) -> Vec<Violation> {
        let head = Head::new(&self.path, query.unwrap_or_default(), headers);
        let mut violations = Vec::new();
        // Upstream targets disagree on which of several `Content-Type` headers wins.
        if self.rules.body.is_some() && headers.get_all(CONTENT_TYPE).iter().count() > 1 {
            violations.push(Violation::new(
                "headers.content-type",
                "may occur only once",
            ));
        }

        violations.extend(check_parameters(
            &self.rules.parameters,
            &head,
            &self.rules.requests,
            budget,
        ));
        violations.truncate(VIOLATIONS_MAX);
        violations
    }

    /// Returns the names of the headers that the operation describes.
    pub fn header_names(&self) -> impl Iterator<Item = &str> {
        self.rules.names(Location::Header)
    }

    /// Returns the names of the cookies that the operation describes.
    pub fn cookie_names(&self) -> impl Iterator<Item = &str> {
        self.rules.names(Location::Cookie)
    }

    /// True if [`check_body`](Self::check_body) needs the content of a body with this
    /// `Content-Type`. A request without a body always needs that check.
    pub fn reads_body(&self, content_type: Option<&str>) -> bool {
        self.rules
            .body
            .as_ref()
            .is_some_and(|body| body.needs_content(content_type))
    }

    /// True if a request body is checked as JSON, regardless of its `Content-Type`.
    pub fn is_always_json(&self) -> bool {
        self.rules
            .body
            .as_ref()
            .is_some_and(|body| body.is_always_json)
    }

    /// Validates a request body, which must be uncompressed and in UTF-8.
    pub fn check_body(
        &self,
        content_type: Option<&str>,
        body: &[u8],
        budget: &dyn CheckBudget,
    ) -> Vec<Violation> {
        let Some(rules) = &self.rules.body else {
            return Vec::new();
        };
        let validators = &self.rules.requests;
        check_metered("body", body.len(), budget, |meter| {
            rules.check(content_type, body, validators, self.expects_body, meter)
        })
    }

    /// True if [`check_response`](Self::check_response) needs the body of a response.
    pub fn reads_response(&self, status: u16, content_type: Option<&str>) -> bool {
        self.response_body(status)
            .is_some_and(|body| body.needs_content(content_type))
    }

    /// True if the target must not answer with a byte range, because only a whole body can be
    /// checked.
    pub fn needs_whole_response(&self) -> bool {
        self.response_body(PARTIAL_CONTENT)
            .is_some_and(Body::checks_any_content)
    }

    fn response_body(&self, status: u16) -> Option<&Body> {
        self.rules.responses.as_ref()?.body(status)
    }

    /// Returns the violations of a response. Responses to HEAD have no `body`. A status that the
    /// protocol causes, such as 304 or 429, is only checked if the document lists exactly that
    /// status.
    pub fn check_response(
        &self,
        status: u16,
        headers: &HeaderMap,
        body: Option<&[u8]>,
        budget: &dyn CheckBudget,
    ) -> Vec<Violation> {
        let Some(responses) = &self.rules.responses else {
            return Vec::new();
        };
        let Some(rules) = responses.find(status) else {
            if PROTOCOL_STATUSES.contains(&status) {
                return Vec::new();
            }
            return vec![Violation::new(
                "status",
                "must be one that the document has",
            )];
        };

        // A response has neither path variables nor a query.
        let head = Head::new(&[], "", headers);
        let mut violations = check_parameters(&rules.headers, &head, &responses.validators, budget);
        if let Some(body_rules) = responses.body(status)
            && let Some(body) = body
        {
            let content_type = base::media_type::from_headers(headers);
            violations.extend(check_metered("body", body.len(), budget, |meter| {
                let expects_body = false;
                body_rules.check(
                    content_type,
                    body,
                    &responses.validators,
                    expects_body,
                    meter,
                )
            }));
            violations.truncate(VIOLATIONS_MAX);
        }
        violations
    }
}

impl Responses {
    /// Returns the most specific rules for a status: `404`, then `4XX`, then `default`.
    fn find(&self, status: u16) -> Option<&Response> {
        let exact = self.statuses.get(&status.to_string());
        if status == PARTIAL_CONTENT {
            // A 206 carries a part of the 200 response, so `2XX` and `default` come after that.
            return exact.or_else(|| self.find(OK));
        }
        if PROTOCOL_STATUSES.contains(&status) {
            return exact;
        }
        exact
            .or_else(|| self.statuses.get(&format!("{}XX", status / 100)))
            .or_else(|| self.statuses.get("default"))
    }

    /// Returns the rules for the body of a status. Documents often list 206 without repeating the
    /// body of 200.
    fn body(&self, status: u16) -> Option<&Body> {
        let body = self.find(status)?.body.as_ref();
        if status == PARTIAL_CONTENT {
            body.or_else(|| self.body(OK))
        } else {
            body
        }
    }
}

/// Runs a check of the part of a message at `location`, whose size is `bytes`. A check that exceeds
/// the budget counts as a violation.
fn check_metered(
    location: &str,
    bytes: usize,
    budget: &dyn CheckBudget,
    check: impl FnOnce(&Meter<'_>) -> Vec<Violation>,
) -> Vec<Violation> {
    let checked = budget::attempt(|| check(&Meter::new(budget, bytes)));
    checked.unwrap_or_else(|| vec![Violation::new(location, "is too complex to check")])
}

/// Parses the parameters from a head, and validates them against their schemas.
fn check_parameters(
    parameters: &[Parameter],
    head: &Head<'_>,
    validators: &Validators,
    budget: &dyn CheckBudget,
) -> Vec<Violation> {
    if parameters.is_empty() {
        return Vec::new();
    }

    let name_bytes: usize = head.query.iter().map(|(name, _)| name.len()).sum();
    let value_bytes: usize = head.query.iter().map(|(_, value)| value.len()).sum();
    check_metered("a parameter", name_bytes + value_bytes, budget, |meter| {
        // Each name in the query is compared with each name in the document.
        let declared_name_count =
            parameters.len() + parameters.iter().flat_map(Parameter::query_names).count();
        let steps_per_name =
            head.query.len() + head.hidden_names.len() + name_bytes / NAME_BYTES_PER_STEP;
        meter.spend(declared_name_count * steps_per_name + value_bytes);

        let mut values = Values::default();
        let mut second_readings = Values::default();
        let mut violations = Vec::new();
        for parameter in parameters {
            let added = parameter.add_to(&mut values, &mut second_readings, head, meter);
            if let Err(violation) = added {
                violations.push(violation);
            }
        }
        check_query_names(parameters, head, &mut violations);

        violations.truncate(VIOLATIONS_MAX);
        validators.check(values, meter, &mut violations);
        if violations.is_empty() {
            validators.check(second_readings, meter, &mut violations);
        }
        violations
    })
}

/// Reports names in the query that bypass validation, although a target could read them as a
/// parameter.
fn check_query_names(parameters: &[Parameter], head: &Head<'_>, violations: &mut Vec<Violation>) {
    for (sent_name, _) in &head.query {
        let is_checked = parameters
            .iter()
            .any(|parameter| parameter.checks(sent_name));
        if !is_checked && resembles_any(parameters, sent_name) {
            let name: &str = sent_name;
            let segments = std::iter::once(LocationSegment::Property(name.into()));
            let location = expected::format_path("query", segments);
            violations.push(Violation::misspelled(location));
            break;
        }
    }

    // Older servers also split a query at `;`, so they would find `limit` in `a=1;limit=5`.
    let has_hidden_parameter = head
        .hidden_names
        .iter()
        .any(|sent_name| resembles_any(parameters, sent_name));
    if has_hidden_parameter {
        let expected = "must have `&` before each parameter, and `%3B` for `;` in a value";
        violations.push(Violation::new("query", expected));
    }
}

fn resembles_any(parameters: &[Parameter], sent_name: &str) -> bool {
    parameters
        .iter()
        .any(|parameter| parameter.resembles(sent_name))
}
