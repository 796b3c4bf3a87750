//! `gwctl cluster rotate-secrets`: rotates the secrets that the cluster has created.

use std::fmt::Write as _;

use model::{
    api::{RotateSecrets, RotateSecretsResult},
    secrets::CERTIFICATES,
};

use crate::{
    client::{
        NodeNames,
        context::{Contexts, path},
        members,
    },
    error::CommandError,
    global::Global,
    output,
    text::{sanitize, sanitize_lines},
};

/// Rotates the secrets, and updates the CA certificate in this user's contexts.
pub(super) async fn run(global: &Global) -> Result<(), CommandError> {
    let path = path()?;
    let mut contexts = Contexts::load(&path)?;
    let client = global.client()?;
    let old_ca = members::trusted_ca(&client).await?;

    // After the rotation, this client no longer trusts the nodes.
    let names = client.node_names().await;
    let rotated = client.call(&RotateSecrets {}).await?;

    let mut updated = Vec::new();
    for (name, context) in &mut contexts.contexts {
        if members::is_same_ca(&context.ca, &old_ca) {
            context.ca.clone_from(&rotated.ca_certificate);
            updated.push(name.clone());
        }
    }
    let saved = if updated.is_empty() {
        Ok(())
    } else {
        contexts.save(&path)
    };

    // Print the result even if the file could not be written, because the new certificate is stored
    // nowhere else.
    output::print(global.output, &rotated, |rotated| {
        format_result(rotated, &updated, &names)
    })?;
    Ok(saved?)
}

fn format_result(rotated: &RotateSecretsResult, contexts: &[String], names: &NodeNames) -> String {
    let mut text = "The cluster has a new CA, gossip key, pepper and secret of TLS session \
                    tickets.\n\
                    Join tokens, login sessions and the access tokens of token issuers are \
                    revoked.\n\
                    API keys and admin tokens are still valid.\n"
        .to_owned();
    text += if rotated.keeps_counts {
        "Quotas and rate limits keep their counts. Sticky sessions start again.\n"
    } else {
        "WARNING: Quotas, rate limits and sticky sessions start again.\n"
    };
    for name in rotated.waiting.iter().map(|id| names.name(*id)) {
        let _ = writeln!(
            text,
            "Node {name} still has a certificate of the old CA. It renews it as soon as it \
             reaches the leader.\n\
             If a node was stolen, remove node {name} too: the thief may have written to its log."
        );
    }

    for context in contexts {
        let _ = writeln!(text, "Context {} now trusts the new CA.", sanitize(context));
    }
    if !rotated.members.is_empty() {
        text.push_str(
            "\nThese nodes get the new secrets. If one is not yours, remove it and repeat this \
             command:\n",
        );
    }
    for (id, address) in &rotated.members {
        let _ = writeln!(
            text,
            "  node {} (id {id}) at {}",
            names.name(*id),
            sanitize(address)
        );
    }

    if rotated.was_node_removed {
        text.push_str(
            "\nWARNING: A node was removed while the secrets were rotated, and may know the new \
             ones. Check `gwctl audit`, and repeat this command.\n",
        );
    }
    text + &format_remaining_tasks(rotated)
}

/// Lists the secrets that the user must rotate, and says how to distribute the new CA.
fn format_remaining_tasks(rotated: &RotateSecretsResult) -> String {
    let mut text = String::new();
    if !rotated.remaining.is_empty() {
        text.push_str(
            "\nIf someone may have a copy of a node's disk or of a backup, rotate these \
             yourself:\n",
        );
    }
    for secrets in &rotated.remaining {
        let _ = writeln!(text, "  {}", sanitize(&secrets.to_string()));
    }
    let has_certificates = rotated
        .remaining
        .iter()
        .any(|secrets| secrets.kind == CERTIFICATES);
    if has_certificates {
        text.push_str(
            "A certificate from an ACME authority gets a new key with: gwctl certificate renew \
             NAME\n",
        );
    }

    text.push_str(
        "\nOther users of gwctl, and Prometheus, need the new CA certificate. Save it as ca.pem \
         and run there:\n  gwctl context trust ca.pem\n\n",
    );
    text.push_str(&sanitize_lines(&rotated.ca_certificate));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_lists_the_remaining_tasks() {
        let rotated: RotateSecretsResult = serde_json::from_value(serde_json::json!({
            "ca_certificate": "-----BEGIN CERTIFICATE-----\nAA\n-----END CERTIFICATE-----\n",
            "waiting": [7],
            "was_node_removed": true,
            "keeps_counts": true,
            "members": {"7": "a:1"},
            "remaining": [{"kind": "private keys of certificates", "count": 1, "names": ["shop"]}],
        }))
        .unwrap();
        let text = format_result(
            &rotated,
            &["default".to_owned()],
            &NodeNames::from_iter([(model::NodeId(7), "gw-3")]),
        );
        for part in [
            "WARNING: A node was removed",
            "keep their counts",
            "Node gw-3 still",
            "node gw-3 (id 7) at a:1",
            "Context default",
            "certificates: 1 (shop)",
            "\nAA\n",
        ] {
            assert!(text.contains(part), "{part} is missing in:\n{text}");
        }
    }
}
