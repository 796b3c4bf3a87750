//! Moves long lists of networks from policies `ip` to address lists, whose files are saved next to
//! the document.
//!
//! Without `--save`, the networks stay in the policy if they fit.

use base::cidr::Cidr;
use model::{
    Kind,
    document::{OBJECT_BYTES_MAX, canonical},
};
use serde_json::{Value, json};

use super::{Object, Output};

/// The maximum number of networks that a field keeps if the document is saved to a file.
const INLINE_NETWORKS_MAX: usize = 300;
const FIELDS: [&str; 2] = ["allow", "deny"];

impl Output {
    /// Moves the long lists of all policies. Without a place for files, the networks stay, and a
    /// policy that is too large is left out.
    pub(super) fn move_networks_to_lists(&mut self) {
        let is_ip = |key: &&(Kind, String)| key.0 == Kind::Policy && self.has_policy(&key.1, "ip");
        let policies: Vec<(Kind, String)> = self.objects.keys().filter(is_ip).cloned().collect();
        for key in &policies {
            match self.options.document_name.clone() {
                Some(document_name) => self.move_networks(key, &document_name),
                None => self.reject_if_too_large(key),
            }
        }
    }

    fn move_networks(&mut self, key: &(Kind, String), document_name: &str) {
        for field in FIELDS {
            let policy = &self.objects[key];
            let Some(text) = to_long_list(&policy.value[field]) else {
                continue;
            };
            let comments = policy.comments.clone();
            let list = self.share_list(&format!("{document_name}-{field}"), text, comments);
            self.edit(Kind::Policy, &key.1, |policy| {
                policy[field] = json!([{"list": list}]);
            });
        }
    }

    /// Adds a list with this text, or reuses an equal one. Returns its name.
    fn share_list(&mut self, preferred_name: &str, text: String, comments: Vec<String>) -> String {
        if let Some((name, _)) = self.lists.iter().find(|(_, other)| **other == text) {
            return name.clone();
        }

        let name = self.unique_name(Kind::AddressList, preferred_name);
        let file = file_name(&name);
        // The old gateway made no exception for private ranges.
        let list = Object::new(json!({"from": file, "private": "keep"}), comments);
        let position = list.position().unwrap_or_else(|| self.start.clone());
        self.report_step(
            &position,
            format!("the networks are in `{file}`: keep this file next to the document"),
        );
        self.objects.insert((Kind::AddressList, name.clone()), list);
        self.lists.insert(name.clone(), text);
        name
    }

    fn reject_if_too_large(&mut self, key: &(Kind, String)) {
        if canonical(&self.objects[key].value).len() <= OBJECT_BYTES_MAX {
            return;
        }

        // The document has a rejected policy as a comment, which must stay readable.
        self.edit(Kind::Policy, &key.1, |policy| {
            for field in FIELDS {
                if to_long_list(&policy[field]).is_some() {
                    policy[field] = json!([{"list": "NAME"}]);
                }
            }
        });
        let reason = format!(
            "policies.{}: has too many networks. Import again with `--save FILE`, which writes \
             them to an address list next to the document",
            key.1
        );
        self.reject(key, &reason);
    }
}

/// Returns the name of the file with the networks of a list.
pub(super) fn file_name(list: &str) -> String {
    format!("{list}.txt")
}

/// Returns a line for each network of a field. Returns `None` if the networks are few, or if one is
/// invalid, which the checks then report.
fn to_long_list(field: &Value) -> Option<String> {
    let networks = field.as_array()?;
    if networks.len() <= INLINE_NETWORKS_MAX {
        return None;
    }

    let mut text = String::new();
    for network in networks {
        let network = network.as_str()?;
        network.parse::<Cidr>().ok()?;
        text.extend([network, "\n"]);
    }
    Some(text)
}
