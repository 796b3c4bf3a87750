//! `gwctl key`: creates, imports, rotates, deletes and lists API keys of consumers.

mod delete;
mod file;
mod list;

use std::collections::BTreeMap;

use base::clock::Timestamp;
use clap::{Args, Subcommand};
use model::{
    Kind, Name,
    api::{
        ImportRequest, ImportRow, IssueKey, KeyRequest, KeyRotation, ListObjects, NewKey,
        RotateKey, RotateKeyRequest,
    },
};
use serde_json::Value;

use self::{delete::Delete, file::parse_keys, list::List};
use crate::{
    client::{Call, Client},
    command::{
        consumer::import::{ImportOptions, list_errors, report},
        object::list_with,
        write::WriteOptions,
    },
    error::{CONFLICT, CommandError, NOT_FOUND, check_lagging},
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
        #[command(flatten)]
        options: KeyOptions,
        #[command(flatten)]
        import_options: ImportOptions,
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

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        match self {
            Self::Create {
                options,
                write_options,
            } => {
                let request = KeyRequest {
                    consumer: options.consumer,
                    label: options.label,
                    ttl: options.ttl,
                    import: None,
                    verbatim: false,
                };
                let call = Call::new(&IssueKey {}, &request, &write_options.parameters(global));
                let issued = client.send(call).await?;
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
                options,
                import_options,
            } => {
                Box::pin(import_keys(
                    global,
                    &client,
                    &file,
                    &options,
                    &import_options,
                ))
                .await
            }
            Self::Delete(delete) => delete.run(global, &client).await,
            Self::List(list) => list.run(global, &client).await,
        }
    }
}

/// Imports the keys of a file in one revision.
async fn import_keys(
    global: &Global,
    client: &Client,
    file: &str,
    options: &KeyOptions,
    import_options: &ImportOptions,
) -> Result<(), CommandError> {
    let keys = parse_keys(file, &read(file)?, import_options.verbatim)?;
    if keys.is_empty() {
        return Err(CommandError::usage(format!(
            "{file}: the file contains no keys"
        )));
    }

    let rows = keys.into_iter().map(|key| ImportRow {
        consumer: options.consumer.to_string(),
        key_label: options.label.clone(),
        ttl: options.ttl.clone(),
        ..key
    });
    let request = ImportRequest {
        keys_only: true,
        ..import_options.request(rows.collect())
    };
    let response = import_options.send(global, client, &request).await;
    let result = response.map_err(|refusal| {
        // All bad rows have one status.
        let exit = match refusal.code.as_str() {
            "not_found" => NOT_FOUND,
            "conflict" => CONFLICT,
            _ => refusal.exit,
        };
        list_errors(CommandError { exit, ..refusal }, Vec::new())
    })?;

    let verb = if request.dry_run {
        "Would import"
    } else {
        "Imported"
    };
    let keys = quantity(result.new_keys + result.existing_keys, "key");
    let summary = format!("{verb} {keys} of {}.", options.consumer);
    report(global, &summary, &result)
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
