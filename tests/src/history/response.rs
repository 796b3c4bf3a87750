//! Interprets responses of the admin API as outcomes.

use serde_json::Value as Json;

use super::{Action, Outcome, Value, Values};
use crate::http::Answer;

/// Returns the number in the response of a route.
fn value(spec: &Json) -> Value {
    spec["respond"]["body"]
        .as_str()
        .and_then(|body| body.parse().ok())
}

/// Returns the outcome of `action`. `prefix` is the prefix of the routes that the recording writes.
pub(crate) fn outcome(action: &Action, answer: &Answer, prefix: &str) -> Outcome {
    let body = answer.json();
    let text = || {
        format!(
            "{} {}",
            answer.status,
            String::from_utf8_lossy(&answer.body)
        )
    };
    let revision = |field: &str| body[field].as_u64();
    match (action, answer.status, body["code"].as_str()) {
        (Action::Read(route), 200, _) => Outcome::Returned(
            Values::from([(route.clone(), value(&body["spec"]))]),
            revision("changed"),
        ),
        (Action::Read(route), 404, Some("not_found")) => {
            Outcome::Returned(Values::from([(route.clone(), None)]), None)
        }
        (Action::ReadAll, 200, _) if body["next"].is_null() && revision("revision").is_some() => {
            let items = body["items"].as_array().into_iter().flatten();
            let ours = items.filter_map(|item| {
                let name = item["name"]
                    .as_str()
                    .filter(|name| name.starts_with(prefix))?;
                Some((name.to_owned(), value(&item["spec"])))
            });
            Outcome::Returned(ours.collect(), revision("revision"))
        }
        (Action::Write { values, .. }, 200, _) => {
            match (body["changed"].as_bool(), revision("revision")) {
                (Some(true), Some(revision)) => Outcome::Committed(revision),
                // Another client deleted the route first.
                (Some(false), Some(_)) if values.values().all(Option::is_none) => Outcome::NotFound,
                _ => Outcome::Unexpected(text()),
            }
        }
        (Action::Write { values, .. }, 404, Some("not_found"))
            if values.values().all(Option::is_none) =>
        {
            Outcome::NotFound
        }
        (Action::Write { .. }, 409 | 412, Some("conflict")) => Outcome::ConditionFailed,
        (_, 503, Some("no_quorum" | "busy" | "disk" | "draining" | "not_formed" | "removed")) => {
            Outcome::Rejected(text())
        }
        (Action::Read(_) | Action::ReadAll, 500.., _) => Outcome::Rejected(text()),
        (Action::Write { .. }, 500.., _) => Outcome::Unknown(text()),
        _ => Outcome::Unexpected(text()),
    }
}
