//! Writes a trial to the audit log before it sends anything.

use gateway_proxy::redact;
use model::{Code, event::MESSAGE_BYTES_MAX, secrets::SecretUse};

use crate::{
    admin::{
        api::audit,
        server::{ApiError, Context},
    },
    node::Node,
};

/// The maximum number of audit records for one trial.
const RECORDS_MAX: usize = 8;
/// The maximum number of characters of the method and the URL in a record.
const REQUEST_CHARS_MAX: usize = 200;
/// The suffix of a truncated list.
const MORE: &str = "; and more";

/// Describes the request of a trial in one line, without its credentials and query.
pub(super) fn describe(method: &str, url: &str) -> String {
    let url = redact::urls(url);
    format!("{method} {url}")
        .replace(char::is_control, " ")
        .chars()
        .take(REQUEST_CHARS_MAX)
        .collect()
}

/// Records a trial, with the secrets and addresses that its document affects.
///
/// # Errors
/// If the document affects a stored secret, and the config is frozen or the audit log can't
/// take the record.
pub(super) async fn record(
    node: &Node,
    call: &Context,
    description: &str,
    uses: &[SecretUse],
) -> Result<(), ApiError> {
    let cluster = &*node.cluster()?;
    if cluster.consensus.cluster().borrow().freeze.is_some() {
        check_no_secrets(uses, "the config is frozen")?;
    }

    let messages = split_into_messages(description, uses).ok_or_else(|| {
        ApiError::invalid(
            "the audit log can't list all secrets and addresses of the document. Try a part of it",
        )
    })?;
    for message in messages {
        if !audit::record(cluster, call, message).await? {
            return check_no_secrets(uses, "the audit log has no quorum");
        }
    }
    Ok(())
}

/// Fails if the document affects a stored secret. `obstacle` says why that is not allowed now.
fn check_no_secrets(uses: &[SecretUse], obstacle: &str) -> Result<(), ApiError> {
    let Some(usage) = uses.iter().find(|usage| !usage.secrets.is_empty()) else {
        return Ok(());
    };

    let object = &usage.object;
    let secrets = usage.secrets.join(" and ");
    let detail = format!(
        "the document affects how {object} uses {secrets}, so it can't be tried while {obstacle}. \
         Nothing was sent. Try it later, or without the document"
    );
    Err(ApiError::from_code(Code::Unavailable, detail))
}

/// Splits the description and the uses into at most [`RECORDS_MAX`] audit messages, at spaces.
///
/// Returns `None` if the list would be cut off at a use with secrets. This prevents hiding a secret
/// behind many other objects.
fn split_into_messages(description: &str, uses: &[SecretUse]) -> Option<Vec<String>> {
    let mut messages = vec![description.to_owned()];
    for usage in uses {
        let text = format!("; {usage}");
        for word in text.split_inclusive(' ') {
            let is_last = messages.len() == RECORDS_MAX;
            let message = messages.last_mut()?;
            // Each message keeps room for the suffix.
            let needed_bytes = word.len() + MORE.len();
            if message.len() + needed_bytes <= MESSAGE_BYTES_MAX {
                message.push_str(word);
            } else if !is_last && needed_bytes <= MESSAGE_BYTES_MAX {
                messages.push(word.to_owned());
            } else {
                message.push_str(MORE);
                return usage.secrets.is_empty().then_some(messages);
            }
        }
    }
    Some(messages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_have_all_secrets_or_the_trial_is_refused() {
        let records = |count: usize, has_secret: bool| {
            let addresses = (0..count)
                .map(|number| format!("target-{number}:80"))
                .collect();
            let one = SecretUse {
                object: "upstream u".into(),
                secrets: has_secret
                    .then(|| "secret s".to_owned())
                    .into_iter()
                    .collect(),
                addresses,
            };
            split_into_messages("GET /", &[one])
        };
        assert_eq!(
            records(1, true).unwrap(),
            ["GET /; upstream u uses secret s at target-0:80"]
        );

        let several = records(200, true).unwrap();
        assert!(
            several
                .iter()
                .all(|message| model::event::check_message(message).is_ok())
        );
        assert_eq!(several.concat().matches("target-").count(), 200);
        assert_eq!(records(1_000, true), None);
        assert!(records(1_000, false).unwrap()[RECORDS_MAX - 1].ends_with(MORE));
    }

    #[test]
    fn a_request_is_described_without_its_credentials() {
        assert_eq!(
            describe("GET\n", "https://a:hush@b/c?hush"),
            "GET  https://<hidden>@b/c?<hidden>"
        );
        assert_eq!(
            describe("POST", "http://b/c;jsessionid=hush"),
            "POST http://b/c;jsessionid="
        );
        assert!(!describe("GET", "https://a:hush@b/c#hush").contains("hush"));
    }
}
