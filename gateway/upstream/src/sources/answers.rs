//! Exports answers, and adopts answers from an earlier process or from other nodes.
//!
//! A node that has no targets from a registry asks the other members, and its requests wait for the
//! first answer.

use std::sync::atomic::Ordering::AcqRel;

use super::{Resolution, Source, Sources};

/// Sources with their answers.
pub type SourceAnswers = Vec<(Source, Resolution)>;

impl Sources {
    /// Returns the result of each source that is in use, in any order.
    pub fn resolutions(&self) -> SourceAnswers {
        self.entries()
            .iter()
            .map(|entry| (entry.source.clone(), entry.resolution()))
            .collect()
    }

    /// Returns the answers that have changed since the last call.
    pub fn take_unstored(&self) -> SourceAnswers {
        let mut answers = Vec::new();
        for entry in self.entries() {
            let has_changed = entry.is_unstored.swap(false, AcqRel);
            if !has_changed {
                continue;
            }
            let answer = entry.resolution();
            if answer.is_known() {
                answers.push((entry.source.clone(), answer));
            }
        }
        answers
    }

    /// Gives these answers to the sources that are in use and have none. The next successful query
    /// replaces them.
    pub fn adopt(&self, answers: &SourceAnswers) {
        for (source, answer) in answers {
            // The answer must be of the kind that its source gives.
            let is_valid = match (source, answer) {
                (Source::Dns(_), Resolution::Resolved(addresses)) => !addresses.is_empty(),
                (Source::Service(_), Resolution::Listed(_)) => true,
                _ => false,
            };
            if is_valid && let Some(entry) = self.find(source) {
                self.update(&entry, |old| (!old.is_known()).then(|| answer.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::{DnsQuery, ResolvedAddress};

    fn host(name: &str) -> Source {
        Source::Dns(DnsQuery::Host(name.into()))
    }

    fn addresses(last: u8) -> Resolution {
        Resolution::Resolved(
            [ResolvedAddress {
                ip: [10, 0, 0, last].into(),
                record: None,
            }]
            .into(),
        )
    }

    #[test]
    fn adopted_addresses_never_replace_known_ones() {
        let (sources, _queries) = Sources::new();
        let watched = sources.watch(host("a"));
        sources.adopt(&vec![
            (host("a"), Resolution::Resolved(Vec::new().into())),
            (host("a"), addresses(1)),
        ]);
        sources.store(&watched, Resolution::Failed);
        assert_eq!(watched.resolution(), addresses(1));
        sources.store(&watched, addresses(2));
        sources.adopt(&vec![
            (host("a"), addresses(3)),
            (host("unused"), addresses(3)),
        ]);
        assert_eq!(sources.resolutions(), [(host("a"), addresses(2))]);
    }

    #[test]
    fn the_stored_form_of_dns_answers_stays_readable() {
        let stored = r#"[[{"host":"a"},[{"ip":"10.0.0.1","record":null}]]]"#;
        assert_eq!(
            serde_json::from_str::<SourceAnswers>(stored).unwrap(),
            [(host("a"), addresses(1))]
        );
    }
}
