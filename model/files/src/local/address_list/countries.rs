//! Finds the networks of countries in databases with MaxMind's format (MMDB).

use std::collections::{BTreeSet, HashMap};

use base::{address_set::Builder, cidr::Cidr};
use maxminddb::{LookupResult, MaxMindDbError, PathElement, Reader, WithinOptions};
use memchr::memmem;
use serde_json::Value;

/// The bytes before the metadata at the end of a database. They are not UTF-8.
const METADATA_MARKER: &[u8] = b"\xab\xcd\xefMaxMind.com";
/// The fields that can have the country of a network. The first with a value decides.
///
/// IPinfo Lite has `country_code`, and the name in `country`. MaxMind and DB-IP have `country`.
/// Where MaxMind knows no location, as for anycast, it only has the country of the network's owner.
const FIELDS: [&str; 3] = ["country_code", "country", "registered_country"];

/// True if the bytes have the end of a database.
pub(super) fn is_database(bytes: &[u8]) -> bool {
    memmem::find(bytes, METADATA_MARKER).is_some()
}

/// The countries of a list.
pub(super) struct Countries<'c> {
    codes: &'c [String],
    /// The codes that have a network so far, in upper case.
    found: BTreeSet<String>,
}

impl<'c> Countries<'c> {
    pub(super) fn new(codes: &'c [String]) -> Self {
        let found = BTreeSet::new();
        Self { codes, found }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.codes.is_empty()
    }

    /// Adds the networks that a database has for these countries.
    pub(super) fn add_networks(
        &mut self,
        database: &[u8],
        builder: &mut Builder,
    ) -> Result<(), String> {
        if self.is_empty() {
            let problem =
                "is a database: choose from it with `countries: [AT, CH]` or `--countries`";
            return Err(problem.to_owned());
        }
        self.walk(database, builder)
            .map_err(|error| format!("can't be read as a MaxMind database: {error}"))
    }

    fn walk(&mut self, database: &[u8], builder: &mut Builder) -> Result<(), MaxMindDbError> {
        let reader = Reader::from_source(database)?;
        // Many networks share a record, and decoding it is the slow part.
        let mut is_wanted_by_offset = HashMap::new();

        // The reader turns `::/96` into IPv4, and skips its aliases, such as `2002::/16`.
        for record in reader.networks(WithinOptions::default())? {
            let record = record?;
            let is_wanted = match is_wanted_by_offset.get(&record.offset()) {
                Some(is_wanted) => *is_wanted,
                None => {
                    let is_wanted = country_of(&record)?.is_some_and(|code| self.select(&code));
                    is_wanted_by_offset.insert(record.offset(), is_wanted);
                    is_wanted
                }
            };
            if !is_wanted {
                continue;
            }

            let network = record.network()?;
            if let Some(network) = Cidr::new(network.ip(), network.prefix()) {
                builder.add(network);
            }
        }
        Ok(())
    }

    /// Returns true if the list has this country, and records it as found.
    fn select(&mut self, code: &str) -> bool {
        let is_wanted = self.codes.iter().any(|own| own.eq_ignore_ascii_case(code));
        if is_wanted {
            self.found.insert(code.to_ascii_uppercase());
        }
        is_wanted
    }

    /// Fails if a country has no network.
    pub(super) fn check_all_found(&self) -> Result<(), String> {
        let mut codes = self.codes.iter().map(|code| code.to_ascii_uppercase());
        let Some(unknown) = codes.find(|code| !self.found.contains(code)) else {
            return Ok(());
        };
        let advice = if unknown == "UK" {
            "the United Kingdom is GB"
        } else if self.found.is_empty() {
            "use a database of countries, and codes with two letters, such as AT"
        } else {
            "use codes with two letters (ISO 3166), such as AT"
        };
        Err(format!("has no country {unknown:?}: {advice}"))
    }
}

fn country_of(record: &LookupResult<'_, &[u8]>) -> Result<Option<String>, MaxMindDbError> {
    for field in FIELDS {
        let value: Option<Value> = record.decode_path(&[PathElement::Key(field)])?;
        let value = value.unwrap_or_default();
        let code = value.get("iso_code").unwrap_or(&value).as_str();
        if let Some(code) = code.filter(|code| !code.is_empty()) {
            return Ok(Some(code.to_owned()));
        }
    }
    Ok(None)
}
