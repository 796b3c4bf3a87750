//! A *restriction* is a revocation that must be compiled: a longer deny list, or a new CRL
//! (docs/design/authentication.md#restrictions).

use std::collections::HashSet;

use base::clock::Timestamp;
use serde_json::Value;

use super::are_few;
use crate::{AccessList, Config, Kind, Name, Op, PolicyCatalog};

impl Config {
    /// True if the operations only revoke access, are few, and change a policy or a certificate.
    pub fn is_restriction(&self, ops: &[Op], catalog: &dyn PolicyCatalog) -> bool {
        let is_compiled = |op: &Op| matches!(op.kind(), Kind::Policy | Kind::Certificate);
        // At the epoch no revocation has expired, so deleting one never counts.
        let only_revokes = |op: &Op| self.only_revokes_access(op, catalog, Timestamp::EPOCH);
        are_few(ops) && ops.iter().any(is_compiled) && ops.iter().all(only_revokes)
    }

    /// True if the object of `op` has got a deny entry or a CRL since `earlier`, and lacks it in
    /// `after`, which is this config with the operation.
    pub fn loses_restriction(
        &self,
        op: &Op,
        earlier: &Self,
        after: &Self,
        catalog: &dyn PolicyCatalog,
    ) -> bool {
        let (kind, name) = op.target();
        match kind {
            Kind::Policy => {
                let [old, current, new] =
                    [earlier, self, after].map(|config| config.deny_entries(name, catalog));
                current.difference(&old).any(|entry| !new.contains(entry))
            }
            // The checks of the data plane refuse any other CRL that is older than the current one.
            Kind::Certificate => {
                let [old, current, new] = [earlier, self, after].map(|config| config.crl(name));
                current.is_some() && current != old && (new.is_none() || new == old)
            }
            _ => false,
        }
    }

    /// Returns the entries of a policy's deny lists, each with the name of its list.
    fn deny_entries(&self, name: &Name, catalog: &dyn PolicyCatalog) -> HashSet<(&str, &Value)> {
        let mut entries = HashSet::new();
        let Some(policy) = self.policies.get(name) else {
            return entries;
        };
        let Some(schema) = catalog.schema(&policy.spec.kind) else {
            return entries;
        };

        for (field, value) in &policy.spec.body {
            if let Value::Array(list) = value
                && schema.access_list(field, value) == Some(AccessList::Deny)
            {
                entries.extend(list.iter().map(|entry| (field.as_str(), entry)));
            }
        }
        entries
    }

    fn crl(&self, certificate: &Name) -> Option<&str> {
        let client = self.certificates.get(certificate)?.spec.client.as_ref()?;
        Some(client.crl.as_str()).filter(|crl| !crl.is_empty())
    }
}
