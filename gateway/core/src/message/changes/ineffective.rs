//! Finds changes to headers that the gateway would undo.

use expression::Scope;
use model::route::HeaderChanges;

use crate::{message::forwarded, support::violations::Violations};

/// Adds a violation for each change that would have no effect.
pub(super) fn check(spec: &HeaderChanges, scope: &Scope, path: &str, violations: &mut Violations) {
    let is_response = scope.names().iter().any(|name| name.root() == "response");
    if is_response {
        check_response(spec, path, violations);
    } else {
        check_request(spec, path, violations);
    }
}

fn check_response(spec: &HeaderChanges, path: &str, violations: &mut Violations) {
    let is_date = |name: &String| name.eq_ignore_ascii_case("date");
    if let Some(index) = spec.remove.iter().position(is_date)
        && !spec.set.keys().chain(spec.add.keys()).any(is_date)
    {
        let message = "has no effect, because the gateway adds Date to every response: delete it";
        violations.add(format!("{path}.remove[{index}]"), message.to_owned());
    }
}

fn check_request(spec: &HeaderChanges, path: &str, violations: &mut Violations) {
    for name in spec.add.keys() {
        let is_replaced = forwarded::REPLACED
            .iter()
            .any(|replaced| name.eq_ignore_ascii_case(replaced));
        if is_replaced {
            let message =
                "has no effect, because the gateway replaces this header: write it in `set`";
            violations.add(format!("{path}.add.{name}"), message.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_that_the_gateway_would_undo_are_refused() {
        let spec =
            serde_json::from_str(r#"{"remove":["Date"],"add":{"X-Request-Id":"1"}}"#).unwrap();
        for (scope, want) in [
            (Scope::new().request(), "h.add.X-Request-Id"),
            (Scope::new().response(), "h.remove[0]"),
        ] {
            let mut violations = Violations::default();
            check(&spec, &scope, "h", &mut violations);
            let paths: Vec<String> = violations
                .into_vec()
                .into_iter()
                .map(|found| found.path)
                .collect();
            assert_eq!(paths, [want]);
        }
    }
}
