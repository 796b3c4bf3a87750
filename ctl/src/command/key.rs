//! `gwctl key`: creates, imports, rotates, deletes and lists API keys of consumers.

mod delete;
mod file;
mod list;

use std::collections::BTreeMap;

use base::clock::Timestamp;
use clap::{Args, Subcommand};
use model::{
    Kind, Name,
    api::{IssueKey, KeyRequest, KeyRotation, ListObjects, NewKey, RotateKey, RotateKeyRequest},
};
use serde_json::Value;

use self::{delete::Delete, file::parse_keys, list::List};
use crate::{
    client::{Call, Client},
    command::{object::list_with, write::WriteOptions},
    error::{CommandError, check_lagging},
    global::Global,
    input::{parse_name, read},
    output::{self, Format, number::quantity, time::format_expiry},
    text::sanitize,
};

/// Commands for API keys.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a key, which is shown only once.
    #[command(visible_alias = "issue")]
    Create {
        #[command(flatten)]
        options: KeyOptions,
        #[command(flatten)]
        write_options: WriteOptions,
    },
    /// Import existing keys of a consumer from another gateway.
    Import {
        /// File with one key per line, or `-` for standard input.
        file: String,
        /// Also import lines that look like something else, such as a word or a row of a table.
        #[arg(long)]
        verbatim: bool,
        #[command(flatten)]
        options: KeyOptions,
        #[command(flatten)]
        write_options: WriteOptions,
    },
    /// Revoke a key and its successors from self-service, or all keys of a consumer.
    #[command(visible_alias = "revoke")]
    Delete(Delete),
    /// Rotate a key: issue a new one. The old key expires after the overlap.
    #[command(before_help = "\
Examples:
  gwctl key rotate k0d8f62a1c0b7e3f5 --overlap 7d")]
    Rotate {
        /// Id of the old key.
        id: String,
        /// How long the old key stays valid, so that the client has time to change it.
        #[arg(long, value_name = "DURATION", default_value = "7d")]
        overlap: String,
        #[command(flatten)]
        write_options: WriteOptions,
    },
    /// List keys with their origins, dates and last use, but without the credentials.
    List(List),
}

/// The owner and lifetime of a new key.
#[derive(Debug, Args)]
pub(crate) struct KeyOptions {
    /// Consumer that the key belongs to.
    #[arg(long, value_name = "NAME")]
    consumer: Name,
    /// Label that helps you to recognise the key.
    #[arg(long, default_value = "")]
    label: String,
    /// How long the key is valid, such as `30d`. By default, it never expires.
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
}

impl KeyOptions {
    /// Issues a new key, or imports the key `import`.
    async fn issue(
        &self,
        global: &Global,
        client: &Client,
        write_options: &WriteOptions,
        import: Option<String>,
    ) -> Result<NewKey, CommandError> {
        // The node doubts a key that only `--verbatim` or the rest of its file has vouched for.
        let verbatim = import
            .as_deref()
            .is_some_and(|key| model::key::import::check(key, false).is_err());
        let request = KeyRequest {
            consumer: self.consumer.clone(),
            label: self.label.clone(),
            ttl: self.ttl.clone(),
            import,
            verbatim,
        };
        let call = Call::new(&IssueKey {}, &request, &write_options.parameters(global));
        client.send(call).await
    }
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        match self {
            Self::Create {
                options,
                write_options,
            } => {
                let issued = options.issue(global, &client, &write_options, None).await?;
                print_new_key(global, &client, &issued).await
            }
            Self::Rotate {
                id,
                overlap,
                write_options,
            } => {
                let rotate = RotateKey {
                    id: parse_name(&id)?,
                };
                let request = RotateKeyRequest {
                    overlap: Some(overlap),
                };
                let call = Call::new(&rotate, &request, &write_options.parameters(global));
                let issued = client.send(call).await?;
                print_new_key(global, &client, &issued).await
            }
            Self::Import {
                file,
                verbatim,
                options,
                write_options,
            } => {
                let keys = parse_keys(&file, &read(&file)?, verbatim)?;
                import_keys(global, &client, &file, keys, &options, &write_options).await
            }
            Self::Delete(delete) => delete.run(global, &client).await,
            Self::List(list) => list.run(global, &client).await,
        }
    }
}

/// Imports the keys of a file one by one, and stops at the first error.
async fn import_keys(
    global: &Global,
    client: &Client,
    file: &str,
    keys: Vec<String>,
    options: &KeyOptions,
    write_options: &WriteOptions,
) -> Result<(), CommandError> {
    let total = keys.len();

    let mut last = None;
    for (index, key) in keys.into_iter().enumerate() {
        let result = options
            .issue(global, client, write_options, Some(key))
            .await;
        match result {
            Ok(imported) => last = Some(imported),
            Err(mut error) => {
                error.text = format!(
                    "key {} of {total}: {}; imported {} before it",
                    index + 1,
                    error.text,
                    quantity(index, "key")
                );
                return Err(error);
            }
        }
    }
    let Some(last) = last else {
        return Err(CommandError::usage(format!(
            "{file}: the file contains no keys"
        )));
    };

    let imported = quantity(total, "key");
    output::write(&format!("Imported {imported} of {}.\n", options.consumer))?;
    output::warn(&last.warnings);
    // Nodes apply changes in order, so a node with the last key has all of them.
    check_lagging(&last.lagging)
}

/// Prints a new key. It can't be retrieved later.
async fn print_new_key(
    global: &Global,
    client: &Client,
    issued: &NewKey,
) -> Result<(), CommandError> {
    output::print(global.output, issued, |issued| {
        format!(
            "id:  {}\nkey: {}\nThe key is only shown once.\n{}",
            issued.id,
            sanitize(&issued.key),
            issued.rotation.map(describe_rotation).unwrap_or_default()
        )
    })?;
    if global.output == Format::Table {
        Box::pin(print_key_locations(client)).await;
    }
    output::warn(&issued.warnings);
    check_lagging(&issued.lagging)
}

/// Returns the line that says when both keys of a rotation expire.
fn describe_rotation(rotation: KeyRotation) -> String {
    let describe = |expires_at_s: Option<u64>| match expires_at_s {
        None => "never expires".to_owned(),
        Some(at_s) if at_s <= Timestamp::now().as_secs() => "has expired".to_owned(),
        Some(at_s) => format!("expires {}", format_expiry(at_s.saturating_mul(1_000))),
    };
    format!(
        "The new key {}. The old key {}.\n",
        describe(rotation.new_expires_at_s),
        describe(Some(rotation.old_expires_at_s))
    )
}

/// Prints where the `api-key` policies expect a key. Prints nothing if they can't be listed,
/// because the key has already been issued.
async fn print_key_locations(client: &Client) {
    let request = ListObjects {
        q: Some("type=api-key".to_owned()),
        ..ListObjects::new(Kind::Policy)
    };
    let Ok(policies) = list_with(client, request).await else {
        return;
    };

    let mut by_location: BTreeMap<String, Vec<&Name>> = BTreeMap::new();
    for policy in &policies.items {
        let location = key_location(&policy.spec["in"]);
        by_location.entry(location).or_default().push(&policy.name);
    }
    for (location, names) in by_location {
        let policies = match names.as_slice() {
            [name] => format!("the policy {name}"),
            several => format!("{} policies", several.len()),
        };
        output::note(&sanitize(&format!(
            "For {policies}, clients send {location}."
        )));
    }
}

/// Describes the field `in` of an `api-key` policy.
fn key_location(source: &Value) -> String {
    if source.as_str() == Some("bearer") {
        "the header `Authorization: Bearer KEY`".to_owned()
    } else if let Some(name) = source["cookie"].as_str() {
        format!("the cookie `{name}=KEY`")
    } else if let Some(name) = source["query"].as_str() {
        format!("the query parameter `{name}=KEY`")
    } else if source["subprotocol"].is_object() {
        "the key in the header `Sec-WebSocket-Protocol`".to_owned()
    } else {
        let name = source["header"].as_str().unwrap_or("x-api-key");
        format!("the header `{name}: KEY`")
    }
}
