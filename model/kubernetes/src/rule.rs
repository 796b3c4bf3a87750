//! Translates one rule of a route to fields of a route of Phalanx. It needs no other object, and
//! the defaults of the CRDs may be missing.

mod filter;
mod fragment;
mod matching;

use model::{
    Name, Route,
    route::{Respond, SplitUpstream},
};
use serde::Deserialize;
use serde_json::{Value, json};

pub use self::{
    fragment::Fragment,
    matching::{MatchError, matches},
};
use crate::{
    key::ResourceKind,
    spec::{Reference, has_entries},
};

const RETRIES_MAX: u32 = 10;

/// The fields of a route, or of a TCP route, that handle the requests of a rule.
pub type Action = Fragment<Route>;

/// Finds or creates the objects to which a rule refers, and returns their names.
pub trait References {
    /// Returns the upstream for a backend, or `None` if the backend is invalid. `settings` is an
    /// object with the fields that the rule needs in the upstream: `protocol`, `retry` and
    /// `timeout`.
    fn upstream(&mut self, backend: &Reference, settings: &Value) -> Option<Name>;

    /// Returns the policy for an `ExtensionRef`, or `None` if the reference is invalid.
    fn policy(&mut self, reference: &Reference) -> Option<Name>;

    /// Stores a policy of the type `cors`.
    fn cors(&mut self, policy: Value) -> Name;

    /// Returns an upstream without targets, for the connections that a TCP route must reject.
    fn closed_upstream(&mut self) -> Option<Name> {
        None
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    filters: Vec<Value>,
    backend_refs: Vec<Backend>,
    timeouts: Timeouts,
    retry: Option<Retry>,
}

#[derive(Deserialize)]
struct Backend {
    #[serde(flatten)]
    reference: Reference,
    weight: Option<u32>,
    #[serde(default)]
    filters: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Timeouts {
    request: Option<String>,
    backend_request: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Retry {
    attempts: Option<u32>,
    codes: Vec<u16>,
    backoff: Option<String>,
}

/// Why the action of a rule can't be translated.
#[derive(Debug, thiserror::Error)]
pub enum ActionError {
    /// The rule does not fit its CRD.
    #[error("the rule is unreadable: {0}")]
    UnreadableRule(serde_json::Error),
    /// This type of filter is unknown, or not allowed for a backend.
    #[error("the filter {0:?} is not supported in this place")]
    UnsupportedFilter(String),
    /// A filter lacks this required field.
    #[error("a filter lacks {0}")]
    MissingField(String),
    /// A field of a filter does not fit its CRD.
    #[error("{field} is unreadable: {error}")]
    UnreadableField {
        /// The name of the field.
        field: String,
        /// The error of the parser.
        error: serde_json::Error,
    },
    /// A path modifier has no replacement.
    #[error("a new path needs replacePrefixMatch or replaceFullPath")]
    MissingPath,
}

/// Translates the filters, backends and timeouts of a rule.
///
/// # Errors
///
/// Fails if the rule is unreadable, or has an unsupported filter.
pub fn action(
    kind: ResourceKind,
    rule: &Value,
    references: &mut dyn References,
) -> Result<Action, ActionError> {
    let rule = Rule::deserialize(rule).map_err(ActionError::UnreadableRule)?;
    let settings = upstream_settings(kind, &rule);
    let splits = translate_backends(kind, &rule.backend_refs, &settings, references)?;

    let mut action = Action::new(Route::default());
    if kind != ResourceKind::TlsRoute {
        let Some(filtered) = filter::for_rule(&rule.filters, &settings, references)? else {
            return Ok(refusal(kind, references));
        };
        action = filtered;
    }

    if action.typed.redirect.is_some() {
        return Ok(answer_directly(Action::new(Route::default()), action));
    }
    let forwards = splits
        .iter()
        .any(|split| split.typed.upstream.is_some() && split.typed.weight != 0);
    if !forwards {
        return Ok(answer_directly(refusal(kind, references), action));
    }

    // Only an entry of `upstreams` can hold the filters of a backend.
    if let [only] = &splits[..]
        && !has_changes(only)
    {
        action.typed.upstream.clone_from(&only.typed.upstream);
    } else {
        let (typed, verbatim) = Fragment::unzip(splits);
        action.typed.upstreams = typed;
        action.verbatim["upstreams"] = verbatim.into();
    }

    // Timeouts keep their spelling: a `Duration` would turn `60s` into `1m`.
    if let Some(timeout) = &rule.timeouts.request {
        action.verbatim["timeout"]["request"] = json!(timeout);
    }
    if let Some(timeout) = &rule.timeouts.backend_request {
        action.verbatim["timeout"]["attempt"] = json!(timeout);
    }
    Ok(action)
}

/// Completes `answer` with the filters that apply to a request that is not forwarded.
fn answer_directly(mut answer: Action, filters: Action) -> Action {
    answer.typed.redirect = filters.typed.redirect;
    answer.typed.policies = filters.typed.policies;
    answer.typed.response = filters.typed.response;
    for field in ["redirect", "response"] {
        set(&mut answer.verbatim, field, filters.verbatim[field].clone());
    }
    answer
}

/// True if an entry of `upstreams` changes requests or responses.
fn has_changes(split: &Fragment<SplitUpstream>) -> bool {
    split.typed.request != Default::default()
        || split.typed.response != Default::default()
        || has_entries(&split.verbatim)
}

/// Returns the action that answers 500, or that rejects all connections of a TCP route.
pub(crate) fn refusal(kind: ResourceKind, references: &mut dyn References) -> Action {
    let mut action = Action::new(Route::default());
    if kind == ResourceKind::TlsRoute {
        action.typed.upstream = references.closed_upstream();
        if action.typed.upstream.is_none() {
            // `gwctl import` shows the field that the user must fill in.
            action.verbatim["upstream"] = Value::Null;
        }
    } else {
        action.typed.respond = Some(Box::new(Respond {
            status: 500,
            ..Respond::default()
        }));
    }
    action
}

/// Returns the entries of `upstreams`.
fn translate_backends(
    kind: ResourceKind,
    backends: &[Backend],
    settings: &Value,
    references: &mut dyn References,
) -> Result<Vec<Fragment<SplitUpstream>>, ActionError> {
    // Weights of the Gateway API go up to 1,000,000, so scale them to fit a `u16`. Rounding up
    // keeps a small weight from becoming 0.
    let largest = backends
        .iter()
        .filter_map(|backend| backend.weight)
        .max()
        .unwrap_or(1);
    let divisor = largest.div_ceil(u32::from(u16::MAX)).max(1);

    let mut splits = Vec::new();
    for backend in backends {
        let mut action = filter::for_backend(&backend.filters)?;
        match references.upstream(&backend.reference, settings) {
            Some(upstream) => action.typed.upstream = Some(upstream),
            None => action = refusal(kind, references),
        }

        let weight = backend.weight.unwrap_or(1).div_ceil(divisor);
        splits.push(Fragment {
            typed: SplitUpstream {
                upstream: action.typed.upstream,
                respond: action.typed.respond,
                weight: u16::try_from(weight).unwrap_or(u16::MAX),
                when: None,
                request: action.typed.request,
                response: action.typed.response,
            },
            verbatim: action.verbatim,
        });
    }
    Ok(splits)
}

/// Returns the settings of a rule that belong to its upstreams.
fn upstream_settings(kind: ResourceKind, rule: &Rule) -> Value {
    let mut settings = json!({});
    if kind == ResourceKind::GrpcRoute {
        settings["protocol"] = json!("http2");
    }
    if let Some(retry) = &rule.retry {
        let failures = ["connect", "reset", "timeout"].map(Value::from);
        let on: Value = failures
            .into_iter()
            .chain(retry.codes.iter().map(|code| json!(code)))
            .collect();
        settings["retry"] = json!({"on": on});
        if let Some(attempts) = retry.attempts {
            settings["retry"]["attempts"] = json!(attempts.min(RETRIES_MAX));
        }
        if let Some(backoff) = &retry.backoff {
            settings["retry"]["backoff"] = json!({"base": backoff, "max": backoff});
        }
    }
    settings
}

/// Sets a field of an object, unless the value is null.
fn set(object: &mut Value, field: &str, value: Value) {
    if !value.is_null() {
        object[field] = value;
    }
}
