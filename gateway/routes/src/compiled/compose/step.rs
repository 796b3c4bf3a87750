//! Compiles one step of a composition: its condition, fan-out, target, headers and body.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use expression::{Program, Template, Value};
use gateway_core::message::{
    changes::HeaderText,
    path,
    secrets::{self, AddedSecrets, Secrets},
};
use http::{HeaderName, Method, Uri};
use model::{Name, TextOrSecret, cluster::Secret, compose::Step, template};
use siphasher::sip::SipHasher13;

use super::read::Reader;

/// A request to an upstream, or one for each element of a list.
#[derive(Debug)]
pub struct PlannedStep {
    /// The key of the step in `steps`.
    pub name: Box<str>,
    /// The upstream that gets the step's request.
    pub upstream: Name,
    /// The method of the step's request.
    pub method: Method,
    /// The path and query of the step's request.
    pub target: Target,
    /// The encoded parameters with secrets. They are added after the policies, so that no cache key
    /// contains them.
    pub secret_query: Option<Secret<String>>,
    /// The step's own headers and parameters with secrets.
    pub secrets: AddedSecrets,
    /// The headers that the step sets.
    pub headers: Box<[(HeaderName, HeaderText)]>,
    /// The body of the step's request.
    pub body: RequestBody,
    /// The client's request headers that are forwarded to the target.
    pub send: Box<[HeaderName]>,
    /// The step is skipped unless this condition is true.
    pub when: Option<Program>,
    /// Set if the step sends one request for each element of a list.
    pub each: Option<Box<Each>>,
    /// The JSON members to keep from the response. Empty means all.
    pub pick: Arc<[Box<str>]>,
    /// True if a failure of the step does not fail the client's request.
    pub optional: bool,
    /// The value of a step that was skipped, or that is optional and has failed.
    pub default: Value,
    /// The step's own time limit.
    pub timeout: Option<Duration>,
    /// True if the client gets an error response of the target unchanged.
    pub pass_errors: bool,
    /// True if the request may have side effects.
    pub writes: bool,
    /// The policies that see each request and response, in the order in which they run.
    pub policies: Box<[Name]>,
    /// The headers whose values come from the client or from expressions.
    pub chosen_headers: Box<[HeaderName]>,
    /// Identifies the step within its route, and changes with its config. 0 if it has no policies.
    pub version: u64,
}

/// The path and query of a request.
#[derive(Debug)]
pub enum Target {
    /// The same path and query for all requests.
    Fixed(Uri),
    /// A path and query that are computed for each request.
    Expressions {
        /// Yields the path, without the query.
        path: Template,
        /// The parameters, with their names percent-encoded.
        query: Box<[(Box<str>, Template)]>,
    },
}

/// The body of a request.
#[derive(Debug)]
pub enum RequestBody {
    /// The request has no body.
    None,
    /// The client's body, unchanged.
    FromClient,
    /// The value of this expression, as JSON.
    Expression(Program),
}

/// A fan-out: one request for each element of a list.
#[derive(Debug)]
pub struct Each {
    /// Yields the elements.
    pub list: Program,
    /// True if the elements are entirely client-controlled.
    pub is_client_controlled: bool,
    /// The member under which the response is added to each element.
    pub add: Option<Box<str>>,
    /// The maximum number of requests. At least 1.
    pub calls_max: usize,
    /// The maximum number of concurrent requests. At least 1.
    pub parallel: usize,
}

impl Each {
    /// Compiles the `each` of a step, and binds its item for the step's later expressions.
    fn compile(step: &Step, path: &str, reader: &mut Reader<'_, '_>) -> Option<Self> {
        let spec = step.each.as_ref()?;
        let list = reader.program_not_null(&format!("{path}.each.in"), &spec.list);
        // The item is bound even if the list is invalid, so that its uses cause no further errors.
        reader.begin_items(&spec.item);

        let list = list?;
        let at_least_one = |number: u32| usize::try_from(number).unwrap_or(usize::MAX).max(1);
        Some(Self {
            is_client_controlled: reader.is_client_controlled(&list),
            list,
            add: spec.add.as_deref().map(Into::into),
            calls_max: at_least_one(spec.max_calls),
            parallel: at_least_one(spec.parallel),
        })
    }
}

impl PlannedStep {
    /// Returns the number of string templates in a request: its path, parameters and headers.
    pub fn template_count(&self) -> usize {
        let parameters = if let Target::Expressions { query, .. } = &self.target {
            query.len()
        } else {
            0
        };
        1 + parameters + self.headers.len()
    }

    /// Returns the policies that run after the policy `after`. With `None`, returns all policies.
    pub fn policies_after(&self, after: Option<&Name>) -> &[Name] {
        let position = self.policies.iter().position(|name| Some(name) == after);
        &self.policies[position.map_or(0, |index| index + 1)..]
    }

    /// Compiles a step. `path` is its path in the config. Errors are reported to `reader`.
    pub(super) fn compile(
        name: &str,
        spec: &Step,
        path: &str,
        reader: &mut Reader<'_, '_>,
    ) -> Option<Self> {
        let when = match &spec.when {
            Some(text) => Some(reader.condition(&format!("{path}.when"), text)?),
            None => None,
        };
        let each = Each::compile(spec, path, reader).map(Box::new);
        let target = compile_target(spec, path, reader);
        let secret_query = compile_secret_query(spec, path, reader);
        let headers: Box<[_]> = spec
            .headers
            .iter()
            .filter_map(|(name, value)| reader.header(path, name, value))
            .collect();
        let body = match spec.body.as_deref() {
            None => RequestBody::None,
            // The bare variable `body` needs no parsing, so the body need not be JSON.
            Some(text) if text.trim() == "body" => {
                reader.uses.client_body.is_forwarded = true;
                RequestBody::FromClient
            }
            Some(text) => RequestBody::Expression(reader.program(&format!("{path}.body"), text)?),
        };
        let policies = reader.policies(&format!("{path}.policies"), &spec.policies);

        let default = spec
            .default
            .as_ref()
            .and_then(|value| Value::from_json(value.to_string()).ok())
            .unwrap_or_else(Value::null);
        let send: Box<[HeaderName]> = spec
            .send
            .iter()
            .filter_map(|name| HeaderName::from_bytes(name.as_bytes()).ok())
            .collect();
        let chosen_headers = headers
            .iter()
            .filter(|(_, text)| matches!(text, HeaderText::Expressions(_)))
            .map(|(name, _)| name)
            .chain(send.iter())
            .cloned()
            .collect();

        Some(Self {
            name: name.into(),
            upstream: spec.upstream.clone(),
            // The method and the headers are checked with the other rules for routes.
            method: Method::from_bytes(spec.method.as_bytes()).ok()?,
            target: target?,
            secret_query,
            secrets: added_secrets(spec),
            headers,
            body,
            send,
            when,
            each,
            pick: spec.pick.iter().map(|name| name.as_str().into()).collect(),
            optional: spec.optional,
            default,
            timeout: spec.timeout,
            pass_errors: spec.pass_errors,
            writes: !spec.is_safe(),
            policies,
            chosen_headers,
            version: hash_config(name, spec, reader.stored_secrets()),
        })
    }
}

/// Computes [`PlannedStep::version`].
fn hash_config(name: &str, spec: &Step, stored: &Secrets) -> u64 {
    if spec.policies.is_empty() {
        return 0;
    }
    let values = spec.headers.values().chain(spec.query.values());
    let names = values.filter_map(|value| Some(&value.secret()?.secret));
    let revisions = secrets::revisions(names, stored);
    SipHasher13::new().hash(&serde_json::to_vec(&(name, spec, revisions)).unwrap_or_default())
}

fn added_secrets(spec: &Step) -> AddedSecrets {
    AddedSecrets {
        headers: names_of_secrets(&spec.headers)
            .filter_map(|name| name.parse().ok())
            .collect(),
        parameters: names_of_secrets(&spec.query).cloned().collect(),
    }
}

fn names_of_secrets(values: &BTreeMap<String, TextOrSecret>) -> impl Iterator<Item = &String> {
    values
        .iter()
        .filter(|(_, value)| value.secret().is_some())
        .map(|(name, _)| name)
}

/// Computes [`PlannedStep::secret_query`].
fn compile_secret_query(
    spec: &Step,
    step_path: &str,
    reader: &mut Reader<'_, '_>,
) -> Option<Secret<String>> {
    let mut pairs = Vec::new();
    for (name, value) in &spec.query {
        let Some(secret) = value.secret() else {
            continue;
        };
        if let Some(value) = reader.secret(&format!("{step_path}.query.{name}"), secret) {
            pairs.push(format!("{}={}", path::encode(name), path::encode(&value)));
        }
    }
    (!pairs.is_empty()).then(|| Secret(pairs.join("&")))
}

fn compile_target(spec: &Step, step_path: &str, reader: &mut Reader<'_, '_>) -> Option<Target> {
    let location = format!("{step_path}.path");
    let template = reader.template_not_null(&location, &spec.path);
    let mut query: Vec<(Box<str>, Template)> = Vec::with_capacity(spec.query.len());
    for (name, value) in &spec.query {
        let TextOrSecret::Text(text) = value else {
            continue;
        };
        let value = reader.template(&format!("{step_path}.query.{name}"), text)?;
        query.push((path::encode(name).into(), value));
    }

    // Checked only now, so that an invalid path does not hide errors in the query.
    let template = template?;
    if let Some(message) = find_literal_error(&spec.path) {
        reader.add(location, message);
        return None;
    }

    let Some(target) = literal_target(&template, &query) else {
        return Some(Target::Expressions {
            path: template,
            query: query.into(),
        });
    };
    match Uri::try_from(target) {
        Ok(uri) => Some(Target::Fixed(uri)),
        Err(_) => {
            reader.add(location, format!("{:?} is not a valid path", spec.path));
            None
        }
    }
}

/// Joins a path and its query. Returns `None` if any part has an expression.
fn literal_target(path: &Template, query: &[(Box<str>, Template)]) -> Option<String> {
    let mut target = path.as_literal()?.to_owned();
    let mut separator = "?";
    for (name, value) in query {
        target.extend([separator, name, "=", &path::encode(value.as_literal()?)]);
        separator = "&";
    }
    Some(target)
}

/// Returns the error in the literal parts of a path, or `None`.
fn find_literal_error(text: &str) -> Option<String> {
    let literal = template::without_expressions(text);
    if literal.contains('?') {
        return Some("must not contain a query: write the parameters in `query`".to_owned());
    }
    match path::normalise(&literal) {
        Err(error) => Some(error.to_string()),
        Ok(normal) if normal != literal => {
            Some(format!("is not in its normal form: write {normal}"))
        }
        Ok(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_in_literal_parts_of_a_path_are_found() {
        for good in [
            "/",
            "/a/{id}",
            "/a/{x ? '/a?}' : \"{\"}.json",
            "/a/{m['b']}-{c}",
        ] {
            assert_eq!(find_literal_error(good), None, "{good}");
        }
        for (bad, want) in [
            ("/a?b={c}", "write the parameters in `query`"),
            ("/a b", "white space"),
            ("/a//{b}", "write /a/x"),
            ("/a/../{b}", "write /x"),
            ("a", "does not begin with /"),
        ] {
            assert!(
                find_literal_error(bad).is_some_and(|message| message.contains(want)),
                "{bad}"
            );
        }
    }
}
