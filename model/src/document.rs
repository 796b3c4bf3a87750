//! The configuration document: all objects in one YAML or JSON file, as users write it.
//!
//! Documents are parsed strictly: unknown fields and wrong types are errors with a path. Stored
//! objects are parsed leniently, because they may come from a newer version (see
//! [`crate::config`]).

mod normalize;
mod parts;
mod reader;
mod size;
mod text;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::{Map, Value};

pub use self::{
    normalize::Normalizer,
    parts::read_parts,
    reader::{read_as, unknown_field, unknown_word},
    size::{LARGE_OBJECTS_LEVEL, is_large},
    text::parse,
};
use crate::{
    Change, Config, Kind, Name, Op, Owner, PolicyCatalog, Violation, block, credential, files,
    kind::{DOCUMENT_KINDS, DOCUMENT_VERSION, with_type},
    pem_fields,
    policy::NoPolicyTypes,
    private_keys,
    texts::to_text,
    violation::VIOLATIONS_MAX,
};
pub use crate::{canonical::canonical, kind::OBJECT_BYTES_MAX};

/// The maximum size of a document in bytes. It is enough for about 200,000 routes.
pub const DOCUMENT_BYTES_MAX: usize = 64 << 20;

/// The top-level field with which a JSON file names its schema for editors. It has no effect.
pub const SCHEMA_FIELD: &str = "$schema";

/// The commands that manage the kinds that documents can't contain, by plural kind name.
const COMMANDS: [(&str, &str); 4] = [
    ("keys", "gwctl key create"),
    ("certificates", "gwctl certificate add"),
    ("secrets", "gwctl secret set"),
    ("revocations", "gwctl revocation add"),
];

/// The objects of a document in canonical JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Document {
    /// The objects by kind, in the order of [`Kind::ALL`], and name.
    pub objects: BTreeMap<(Kind, Name), Arc<[u8]>>,
    /// The kinds for which the document has a key, also without objects.
    pub sections: BTreeSet<Kind>,
}

/// An object with errors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidObject {
    /// The errors.
    pub violations: Vec<Violation>,
    /// The canonical JSON of the valid parts, so that they can be checked further. It must never be
    /// stored.
    pub rest: Arc<[u8]>,
}

/// Validates the fields and types of an object strictly, and returns its canonical JSON. Fields
/// with PEM text keep only their own blocks.
///
/// # Errors
/// Returns all errors, with paths that begin with `path`, and the valid parts of the object.
pub fn read_object(kind: Kind, path: &str, value: &Value) -> Result<Arc<[u8]>, InvalidObject> {
    let cleaned = pem_fields::clean(kind, value);
    let value = cleaned.as_ref().unwrap_or(value);

    // The size limit bounds the cost of later checks, so an oversized object is not passed on.
    let doc = canonical(value);
    if let Err(message) = size::check(kind, value, &doc) {
        let rest = canonical(&Value::Null);
        return Err(InvalidObject {
            violations: vec![Violation::new(path, message)],
            rest,
        });
    }

    if kind.has_texts() && value.get("packed").is_some() {
        let message = unknown_field("packed", &["from", "digest", "skip_unsupported"]);
        return Err(InvalidObject {
            violations: vec![Violation::new(format!("{path}.packed"), message)],
            rest: canonical(&Value::Null),
        });
    }

    // `with_type!` calls this macro with the Rust type of the kind.
    macro_rules! read {
        ($name:ident) => {
            reader::read::<crate::$name>(path, value).map(drop)
        };
    }

    if let Err(invalid) = with_type!(kind, read) {
        // The errors of the parser quote values.
        let violations = private_keys::find(kind, path, value);
        if !violations.is_empty() {
            let rest = canonical(&Value::Null);
            return Err(InvalidObject { violations, rest });
        }
        return Err(InvalidObject {
            violations: invalid.violations,
            rest: canonical(&invalid.valid_parts),
        });
    }

    // Refuse the placeholder of a redacted credential, which would overwrite the real value. It
    // needs no JSON escapes, so a substring search rules out most objects.
    if std::str::from_utf8(&doc).is_ok_and(|text| text.contains(credential::HIDDEN)) {
        return Err(InvalidObject {
            violations: credential::find_placeholders(path, value),
            rest: doc,
        });
    }
    Ok(doc)
}

/// Returns the names of the objects of this kind and owner.
fn owned_names(config: &Config, kind: Kind, owner: Owner<'_>) -> Vec<Name> {
    config
        .visible_names(&owner.visibility(), kind)
        .filter(|name| config.owner(name.as_str()) == owner)
        .collect()
}

/// Returns the error for a top-level field that documents can't have.
fn unexpected_field_message(field: &str) -> String {
    if let Some((_, command)) = COMMANDS.iter().find(|(plural, _)| *plural == field) {
        return format!("{field} are not part of a document: write them with {command}");
    }

    let mut fields = vec!["version"];
    fields.extend(DOCUMENT_KINDS.map(Kind::plural));
    unknown_field(field, &fields)
}

/// True for the version of the format, also in quotes.
fn is_known_version(version: &Value) -> bool {
    to_text(version.clone(), "").is_ok_and(|text| text == DOCUMENT_VERSION.to_string())
}

impl Document {
    /// Like [`Document::read_for`], for an empty config. The policies stay as they are written.
    ///
    /// # Errors
    /// Returns all errors in the document.
    pub fn read(text: &str) -> Result<Self, Vec<Violation>> {
        Self::read_for(text, &Config::default(), &NoPolicyTypes)
    }

    /// Parses a YAML or JSON document strictly, and [normalizes](Normalizer) its objects for
    /// `config`.
    ///
    /// # Errors
    /// Returns all errors in the document.
    pub fn read_for(
        text: &str,
        config: &Config,
        catalog: &dyn PolicyCatalog,
    ) -> Result<Self, Vec<Violation>> {
        let (document, violations) = Self::read_leniently(text, config, catalog);
        if violations.is_empty() {
            Ok(document)
        } else {
            Err(violations)
        }
    }

    /// Like [`Document::read_for`], but also returns the objects of a document with errors, so that
    /// they can be checked further. Such a document must never be applied.
    pub fn read_leniently(
        text: &str,
        config: &Config,
        catalog: &dyn PolicyCatalog,
    ) -> (Self, Vec<Violation>) {
        let fields = match parse(text) {
            Ok(Value::Object(fields)) => fields,
            Ok(_) => {
                let message = "the document must be a map: version, upstreams, routes, …";
                return (Self::default(), vec![Violation::new("", message)]);
            }
            Err(error) => return (Self::default(), vec![error]),
        };

        let mut violations = Vec::new();
        let mut document = Self::default();
        match fields.get("version") {
            Some(version) if is_known_version(version) => {}
            Some(other) => violations.push(Violation::new(
                "version",
                format!("is {other}, but this binary only supports version 1: write version: 1"),
            )),
            None => violations.push(Violation::new("version", "is missing: write version: 1")),
        }

        let mut normalizer = Normalizer::new(config, catalog);
        normalizer.policies = fields.get(Kind::Policy.plural());
        for (field, value) in &fields {
            let kind = DOCUMENT_KINDS
                .into_iter()
                .find(|kind| kind.plural() == field);
            let Some(kind) = kind else {
                if field != "version" && field != SCHEMA_FIELD {
                    violations.push(Violation::new(field, unexpected_field_message(field)));
                }
                continue;
            };
            document.sections.insert(kind);
            match value {
                Value::Object(objects) => {
                    document.read_kind(kind, objects, &normalizer, &mut violations);
                }
                // A section such as `routes:` may be empty.
                Value::Null => {}
                _ => violations.push(Violation::new(field, "must be a map from names to objects")),
            }
        }

        if violations.len() >= VIOLATIONS_MAX {
            // Parsing stopped early. Return no objects, so that the unparsed ones don't seem
            // missing.
            violations.truncate(VIOLATIONS_MAX);
            document = Self::default();
        }
        (document, violations)
    }

    /// Adds the objects of one kind. An invalid object is added with its valid parts.
    fn read_kind(
        &mut self,
        kind: Kind,
        objects: &Map<String, Value>,
        normalizer: &Normalizer<'_>,
        violations: &mut Vec<Violation>,
    ) {
        for (name, value) in objects {
            if violations.len() >= VIOLATIONS_MAX {
                return;
            }
            let path = format!("{}.{name}", kind.plural());

            // `acme:` without a value is an object with default values.
            let empty = Value::Object(Map::new());
            let value = if value.is_null() { &empty } else { value };
            let name = Name::new(name);
            let value = match &name {
                Ok(name) => normalizer.normalize(kind, name, value),
                Err(_) => Cow::Borrowed(value),
            };
            let doc = match read_object(kind, &path, &value) {
                Ok(doc) => doc,
                Err(invalid) => {
                    violations.extend(invalid.violations);
                    invalid.rest
                }
            };

            match name {
                Ok(name) => {
                    self.objects.insert((kind, name), doc);
                }
                Err(error) => violations.push(Violation::new(path, error.to_string())),
            }
        }
    }

    /// Exports the objects of one owner as a document, also those that this version can't parse.
    /// Only the kinds of objects that people write in documents are included.
    pub fn export(config: &Config, owner: Owner<'_>) -> Value {
        let mut fields = Map::from_iter([("version".to_owned(), Value::from(DOCUMENT_VERSION))]);
        for kind in DOCUMENT_KINDS {
            let mut objects = Map::new();
            for name in owned_names(config, kind, owner) {
                if let Some(stored) = config.get(kind, &name)
                    && !files::is_packed(kind, &stored.doc)
                {
                    let object = serde_json::from_slice(&stored.doc).unwrap_or_default();
                    objects.insert(name.to_string(), object);
                }
            }
            if !objects.is_empty() {
                fields.insert(kind.plural().to_owned(), Value::Object(objects));
            }
        }
        Value::Object(fields)
    }

    /// Returns the change that creates and updates the objects of this document in `config`.
    pub fn change(&self, config: &Config) -> Change {
        let mut ops = Vec::new();
        for ((kind, name), doc) in &self.objects {
            let stored = config.get(*kind, name);
            if stored.is_some_and(|stored| stored.doc == *doc || stored.original() == doc) {
                continue;
            }

            let changed_doc = match kind {
                Kind::Consumer => block::from_document(config, name, doc),
                _ => Some(doc.clone()),
            };
            ops.extend(changed_doc.map(|doc| Op::Put {
                kind: *kind,
                name: name.clone(),
                doc,
            }));
        }

        Change {
            base: config.revision,
            ops,
        }
    }

    /// Returns the kinds with files for which the document has no key. Commands such as
    /// `gwctl schema set` manage these.
    pub fn unmanaged_kinds(&self) -> impl Iterator<Item = Kind> {
        let kinds = DOCUMENT_KINDS.into_iter();
        kinds.filter(|kind| kind.has_files() && !self.sections.contains(kind))
    }

    /// Returns the operations that delete the objects of `owner` which this document lacks. The
    /// kinds in `keep` stay, and so do the [unmanaged](Self::unmanaged_kinds) kinds.
    pub fn prune(&self, config: &Config, owner: Owner<'_>, keep: &[Kind]) -> Vec<Op> {
        let mut ops = Vec::new();
        // Delete objects before the objects that they refer to.
        for kind in DOCUMENT_KINDS.into_iter().rev() {
            if keep.contains(&kind) || self.unmanaged_kinds().any(|unmanaged| unmanaged == kind) {
                continue;
            }
            for name in owned_names(config, kind, owner) {
                if self.objects.contains_key(&(kind, name.clone())) {
                    continue;
                }
                // No export has a packed object, and no revert could bring it back.
                let deletion = Op::Delete { kind, name };
                if config.keeps_history_of(&deletion) {
                    ops.push(deletion);
                }
            }
        }
        ops
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GOOD: &str = "
version: 1
upstreams:
  orders: {targets: [{address: '10.0.1.11:8080'}], timeout: {connect: 1s}}
policies:
  keys: {type: api-key, in: {header: x-api-key}}
consumers:
  acme:
routes:
  orders:
    hosts: [api.example]
    match: [{path: {prefix: /orders}, methods: [GET]}]
    policies: [keys]
    upstream: orders
";

    fn paths(text: &str) -> Vec<String> {
        Document::read(text)
            .unwrap_err()
            .into_iter()
            .map(|violation| violation.path)
            .collect()
    }

    #[test]
    fn an_exported_document_can_be_applied_again() {
        let document = Document::read(GOOD).unwrap();
        assert_eq!(document.objects.len(), 4);
        let mut config = Config::default();
        config.apply(&document.change(&config));
        assert!(config.unreadable.is_empty());
        let exported = Document::export(&config, Owner::Platform);
        assert_eq!(Document::read(&exported.to_string()), Ok(document.clone()));
        assert!(document.change(&config).ops.is_empty());
        assert!(document.prune(&config, Owner::Platform, &[]).is_empty());
        let smaller = Document::read("{\"version\": 1}").unwrap();
        assert_eq!(smaller.change(&config).ops.len(), 0);
        assert_eq!(smaller.prune(&config, Owner::Platform, &[]).len(), 4);
    }

    #[test]
    fn an_unreadable_object_is_listed_counted_exported_and_pruned() {
        let name = |text: &str| Name::new(text).unwrap();
        let put = |object: &str, targets: Value| Op::Put {
            kind: Kind::Upstream,
            name: name(object),
            doc: canonical(&serde_json::json!({"targets": targets})),
        };
        let readable = || Value::Array(Vec::new());
        let ops = [
            put("a", readable()),
            put("b", 7.into()),
            put("c", readable()),
        ];
        let config = Config::default().with_ops(&ops);
        assert_eq!(config.unreadable.len(), 1);

        assert_eq!(config.names(Kind::Upstream), ["a", "b", "c"].map(name));
        assert!(config.names_after(Kind::Upstream, "b").eq([name("c")]));
        assert_eq!(
            Kind::ALL
                .map(|kind| config.count(kind))
                .iter()
                .sum::<usize>(),
            3
        );
        let exported = Document::export(&config, Owner::Platform);
        assert_eq!(exported["upstreams"]["b"]["targets"], 7);
        assert_eq!(
            Document::default()
                .prune(&config, Owner::Platform, &[])
                .len(),
            3
        );
    }

    #[test]
    fn unknown_fields_and_wrong_types_are_reported_with_their_paths() {
        let text = "
version: 1
colour: red
upstreams:
  a: {targets: [{address: x, wight: 1}], timeot: {}}
  b: {targets: 7}
  BAD: {targets: []}
routes:
  r: {match: [{path: {perfix: /a}}]}
keys: {}
";
        let mut paths = paths(text);
        paths.sort();

        let want = [
            "colour",
            "keys",
            "routes.r.match[0].path",
            "upstreams.BAD",
            "upstreams.a.targets[0].wight",
            "upstreams.a.timeot",
            "upstreams.b.targets",
        ];
        assert_eq!(paths, want);
    }

    #[test]
    fn the_number_of_reported_errors_is_limited() {
        let routes: String = (0..2_000)
            .map(|number| format!("  r{number}: {{colour: red}}\n"))
            .collect();
        let (document, violations) = Document::read_leniently(
            &format!("version: 1\nroutes:\n{routes}"),
            &Config::default(),
            &NoPolicyTypes,
        );
        assert_eq!(
            (document, violations.len()),
            (Document::default(), VIOLATIONS_MAX)
        );
    }

    #[test]
    fn the_placeholder_for_hidden_credentials_is_refused() {
        let text = format!(
            "version: 1\nroutes: {{r: {{upstream: u, request: {{headers: {{set: {{authorization: \
             '{}'}}}}}}}}}}",
            credential::HIDDEN
        );
        assert_eq!(paths(&text), ["routes.r.request.headers.set.authorization"]);
    }

    #[test]
    fn invalid_documents_are_refused() {
        for text in [
            "",
            "[]",
            "7",
            "{",
            "version: 2",
            "routes: {}",
            "a: b: c",
            "version: 1\nversion: 1",
            "{\"version\":1,\"version\":1}",
        ] {
            assert!(Document::read(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn the_version_may_have_quotes_and_json_may_name_its_schema() {
        let text = r#"{"$schema": "phalanx.schema.json", "version": "1"}"#;
        assert_eq!(Document::read(text), Ok(Document::default()));
    }

    #[test]
    fn canonical_json_is_unique() {
        let one: Value =
            serde_json::from_str(r#"{"b": [1, {"d": null, "c": "x\n"}], "a": 1.5}"#).unwrap();
        assert_eq!(
            &*canonical(&one),
            br#"{"a":1.5,"b":[1,{"c":"x\n","d":null}]}"#
        );
    }

    #[test]
    fn aliases_cannot_multiply_the_size_of_a_document() {
        let list = "x,".repeat(10_000);
        let aliases = "*a,".repeat(10_000);
        let violations =
            Document::read(&format!("version: 1\na: &a [{list}]\nb: [{aliases}]")).unwrap_err();
        assert!(violations[0].message.contains("aliases"), "{violations:?}");
    }

    proptest! {
        /// Stored documents are compared as bytes, so parsing must not change the text of a number.
        #[test]
        fn the_canonical_form_of_a_number_is_stable(
            number in "-?[1-9][0-9]{0,30}(\\.[0-9]{1,30})?(e-?[0-9]{1,2})?",
        ) {
            let read = |text: &[u8]| canonical(&serde_json::from_slice(text).unwrap());
            let once = read(number.as_bytes());
            prop_assert_eq!(read(&once), once);
        }

        #[test]
        fn parsing_never_panics(text in ".{0,200}") {
            let _ = Document::read(&text);
            let _ = Document::read(&format!("version: 1\nroutes:\n  a: {text}"));
        }
    }

    #[test]
    fn no_part_of_an_oversized_object_is_checked_further() {
        let route = serde_json::json!({"colour": "red", "hosts": vec!["a"; OBJECT_BYTES_MAX]});
        let InvalidObject { violations, rest } = read_object(Kind::Route, "r", &route).unwrap_err();
        assert!(
            violations[0].message.contains("may have at most 262144"),
            "{violations:?}"
        );
        assert_eq!(&*rest, b"null");
    }
}
