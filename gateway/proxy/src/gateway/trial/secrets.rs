//! Hides stored secrets in the outcome of a trial. Routes add them before the recorders see a
//! request, and targets can repeat them in a response.

use std::cmp::Reverse;

use gateway_core::message::path;
use model::{Config, Dependencies, Kind, Name, api::Trial};
use policy::Catalog;

use super::message::HIDDEN;

/// The values of the secrets that a route uses, also percent-encoded and escaped for JSON.
pub(super) struct SecretValues(Vec<String>);

impl SecretValues {
    pub(super) fn new(config: &Config, catalog: &Catalog, route: Option<&Name>) -> Self {
        let mut values = Vec::new();
        let route = route.map_or("", Name::as_str);
        for (kind, name) in Dependencies::new(config, catalog).objects_of(route) {
            if kind != Kind::Secret {
                continue;
            }
            let Some(entry) = config.secrets.get(&name) else {
                continue;
            };
            let value = &entry.spec.value.0;
            let json = value.replace('\\', r"\\").replace('"', r#"\""#);
            values.extend([
                value.clone(),
                path::encode(value).into_owned(),
                // Some JSON encoders also escape slashes.
                json.replace('/', r"\/"),
                json,
            ]);
        }

        // The longest value is replaced first, because one secret can contain another.
        values.sort_by_key(|value| Reverse(value.len()));
        values.dedup();
        Self(values)
    }

    /// Replaces the values in all texts of a trial.
    pub(super) fn hide_in(&self, trial: &mut Trial) {
        let mut texts: Vec<&mut String> = trial.problems.iter_mut().collect();
        let mut messages = vec![&mut trial.response];
        for call in &mut trial.calls {
            texts.push(&mut call.target);
            messages.push(&mut call.sent);
            messages.extend(call.received.as_mut());
        }
        for message in messages {
            texts.push(&mut message.body);
            texts.extend(message.headers.iter_mut().map(|(_, value)| value));
        }

        for text in texts {
            for value in &self.0 {
                *text = text.replace(value.as_str(), HIDDEN);
            }
        }
    }
}
