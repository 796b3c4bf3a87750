//! `gwctl cluster leave` and `remove`.

use model::api::{LeaveCluster, RemoveMember};

use super::status;
use crate::{
    client::{Client, NodeNames, members},
    error::{CommandError, TIMEOUT, UNAVAILABLE},
    global::Global,
    output,
};

const STOP_ADVICE: &str = "Stop this node now. It gets no more changes, and so no revocations of \
                           keys.\nOnce it knows of its removal, it refuses requests that need \
                           credentials or shared limits.\nThe join token that it used is no longer \
                           valid.\n";

/// Removes the node to which `client` is connected.
pub(super) async fn leave(client: &Client) -> Result<(), CommandError> {
    client
        .call(&LeaveCluster {})
        .await
        .map_err(explain_timeout)?;
    output::write(&format!("The node has left the cluster.\n{STOP_ADVICE}"))
}

/// Removes a member from the cluster, and its address from this user's contexts.
pub(super) async fn remove(global: &Global, node: &str) -> Result<(), CommandError> {
    let mut status = status::fetch_and_update_contexts(global).await?;
    let names = NodeNames::from(&status);
    let id = names.id(node)?;
    // Take the member out of the status, so that the updated contexts omit its address.
    let position = status.members.iter().position(|member| member.id == id);
    let member = position.map(|position| status.members.remove(position));

    let client = global.client()?;
    let removal = RemoveMember { id };
    if let Some(member) = &member {
        client.addresses.avoid(&member.admin);
    }

    // If the node is no longer listed, this waits until its earlier removal is complete.
    client.call(&removal).await.map_err(explain_timeout)?;
    members::update_contexts(&client, &status).await;

    // An unlisted node has no known address, and the empty one matches none.
    let address = member.as_ref().map_or("", |member| &member.admin);
    let is_confirmed =
        client.is_local() || confirm_at_second_node(&client, &removal, address).await?;
    if member.is_none() && !status.leaving.contains(&id) {
        let text = format!("no member has the id {id}: it was removed earlier, or never existed");
        return Err(CommandError::not_found(text).hint("`gwctl cluster status` shows the members"));
    }

    let mut text = format!(
        "Node {} is no longer a member. Its id {id} is never used again.\n{STOP_ADVICE}",
        names.name(id)
    );
    if !is_confirmed {
        text += "No second node has confirmed this. If the node was stolen, check the members on \
                 a node that you trust, with --socket.\n";
    }
    text += "If someone else may have a copy of its disk: gwctl cluster rotate-secrets\n";
    output::write(&text)
}

/// Repeats the removal at other nodes until one succeeds. If the removed node is compromised, it
/// may have forged the first response. Returns false if no other node is available.
async fn confirm_at_second_node(
    client: &Client,
    removal: &RemoveMember,
    removed_address: &str,
) -> Result<bool, CommandError> {
    // Each round drops the last node tried and the removed node, while another address remains.
    while client.addresses.skip_current() && client.addresses.skip(removed_address) {
        match client.call(removal).await {
            Ok(_) => return Ok(true),
            // An error without a code did not come from a node.
            Err(error) if error.exit == UNAVAILABLE || error.code.is_empty() => {}
            Err(error) => return Err(explain_timeout(error)),
        }
    }
    Ok(false)
}

fn explain_timeout(error: CommandError) -> CommandError {
    if error.exit != TIMEOUT {
        return error;
    }
    error.hint(
        "leave the node running, because the quorum may still need it. If `gwctl cluster status` \
         shows nodes that are down, start or remove them. Then repeat this command",
    )
}
