//! The servers by their hosts.

use std::collections::{BTreeSet, HashMap};

use super::Server;

/// The servers that Phalanx can distinguish.
#[derive(Default)]
pub(in crate::nginx) struct Servers<'n> {
    pub(in crate::nginx) list: Vec<Server<'n>>,
    /// The indexes in `list` by exact host, in lower case.
    by_host: HashMap<String, Vec<usize>>,
    /// The same by the text after the `*` of a wildcard. It is empty for all hosts.
    by_suffix: HashMap<String, Vec<usize>>,
}

impl<'n> Servers<'n> {
    pub(super) fn push(&mut self, server: Server<'n>) {
        let index = self.list.len();
        if server.hosts.is_empty() {
            self.by_suffix.entry(String::new()).or_default().push(index);
        }
        for host in &server.hosts {
            let indexes = match host.strip_prefix('*') {
                Some(suffix) => self.by_suffix.entry(suffix.to_ascii_lowercase()),
                None => self.by_host.entry(host.to_ascii_lowercase()),
            };
            indexes.or_default().push(index);
        }
        self.list.push(server);
    }

    /// Returns the servers that have or cover a host of `server`, or take all hosts, in order.
    pub(in crate::nginx) fn related(&self, server: &Server<'_>) -> Vec<&Server<'n>> {
        let mut indexes = BTreeSet::<usize>::new();
        indexes.extend(self.by_suffix.get("").into_iter().flatten());
        for host in &server.hosts {
            let host = host.to_ascii_lowercase();
            indexes.extend(self.by_host.get(&host).into_iter().flatten());
            for (start, _) in host.char_indices() {
                indexes.extend(self.by_suffix.get(&host[start..]).into_iter().flatten());
            }
        }
        indexes.into_iter().map(|index| &self.list[index]).collect()
    }
}
