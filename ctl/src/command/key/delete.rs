//! `gwctl key delete`: revokes a key, or all keys of a consumer.

use std::collections::BTreeSet;

use clap::Args;
use model::{
    Kind, Name,
    api::{DeleteObject, GetObject, ListObjects, NoBody, WriteResult},
};

use crate::{
    client::{Call, Client},
    command::{
        object::list_with,
        write::{WriteOptions, report},
    },
    error::CommandError,
    global::Global,
    input::parse_name,
    output::{self, number::quantity},
};

/// The options of the command.
#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// Id of the key. Its successors are also found after the key itself is gone.
    #[arg(required_unless_present = "consumer")]
    id: Option<String>,
    /// Revoke all keys of this consumer.
    #[arg(long, value_name = "NAME", conflicts_with = "id")]
    consumer: Option<Name>,
    /// Keep the keys that the holder of this key has got by rotating it.
    #[arg(long, conflicts_with = "consumer")]
    keep_successors: bool,
    #[command(flatten)]
    write_options: WriteOptions,
}

impl Delete {
    /// Runs the command.
    pub(super) async fn run(self, global: &Global, client: &Client) -> Result<(), CommandError> {
        if let Some(consumer) = &self.consumer {
            return self.revoke_all(global, client, consumer).await;
        }
        // Without a consumer, clap requires the id.
        let id = parse_name(self.id.as_deref().unwrap_or_default())?;
        self.revoke(global, client, id).await?;
        Ok(())
    }

    /// Revokes a key, and prints all keys that the node has deleted for it.
    async fn revoke(
        &self,
        global: &Global,
        client: &Client,
        id: Name,
    ) -> Result<WriteResult, CommandError> {
        let delete = DeleteObject {
            kind: Kind::Key,
            name: id,
            with_keys: None,
            keep_successors: self.keep_successors.then_some(true),
            dry_run: None,
        };
        let call = Call::new(&delete, &NoBody, &self.write_options.parameters(global));
        let applied = client.send(call).await?;
        report(global, &applied).await?;
        Ok(applied)
    }

    async fn revoke_all(
        &self,
        global: &Global,
        client: &Client,
        consumer: &Name,
    ) -> Result<(), CommandError> {
        // Check that the consumer exists. With a mistyped name, a leaked key would stay valid.
        let get = GetObject {
            kind: Kind::Consumer,
            name: consumer.clone(),
        };
        client.call(&get).await?;

        let request = ListObjects {
            q: Some(format!("consumer={consumer}")),
            ..ListObjects::new(Kind::Key)
        };
        let keys = list_with(client, request).await?.items;

        let mut revoked = BTreeSet::new();
        for key in keys {
            // The key may be a successor of an earlier one.
            if revoked.insert(key.name.clone()) {
                let applied = self.revoke(global, client, key.name).await?;
                revoked.extend(applied.steps.into_iter().map(|step| step.name));
            }
        }
        output::write(&format!("Revoked {}.\n", quantity(revoked.len(), "key")))
    }
}
