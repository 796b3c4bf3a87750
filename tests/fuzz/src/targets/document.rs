//! Config documents in YAML or JSON. A valid document must round-trip through storage and export,
//! and must compile if validation finds no violations. The text is also read as an address list.

use base::address_set::Builder;
use gateway_proxy::CompiledConfig;
use model::{
    Config,
    document::{self, Document},
};

/// A valid list must be the same after it is stored.
fn check_address_list(text: &str) {
    let mut written = Builder::default();
    if written.add_text(text).is_err() {
        return;
    }
    let set = written.build();
    let mut stored = Builder::default();
    stored.add_lines(&set.to_lines()).expect("valid lines");
    assert_eq!(stored.build(), set);
}

pub(super) fn fuzz(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    check_address_list(text);
    let document = match Document::read(text) {
        Ok(document) => document,
        Err(violations) => {
            return assert!(
                !violations.is_empty(),
                "the document was rejected without a violation"
            );
        }
    };
    for ((kind, name), doc) in &document.objects {
        let value = serde_json::from_slice(doc).expect("stored objects are JSON");
        assert_eq!(
            document::canonical(&value),
            *doc,
            "{kind} {name} is not canonical"
        );
        assert_eq!(
            document::read_object(*kind, "", &value).as_ref(),
            Ok(doc),
            "{kind} {name} changes when it is read again"
        );
    }

    let mut config = Config::default();
    let change = document.change(&config);
    let mut violations = model::check::check(&config, &change, &policies_standard::standard());
    violations.extend(gateway_check::check(
        &policies_standard::standard(),
        &config,
        &change,
    ));
    config.apply(&change);
    assert!(
        config.unreadable.is_empty(),
        "the lenient parser rejects objects that the strict one accepts: {:?}",
        config.unreadable
    );
    assert!(
        document.change(&config).ops.is_empty(),
        "applying the document a second time changes something"
    );

    // An export has no empty sections.
    let read_objects = |text: &str| Document::read(text).map(|read| read.objects);
    let exported = Document::export(&config, model::Owner::Platform);
    assert_eq!(
        read_objects(&exported.to_string()),
        Ok(document.objects.clone()),
        "as JSON"
    );
    let yaml = yaml::to_string(&exported).expect("a document can be written as YAML");
    assert_eq!(
        read_objects(&yaml),
        Ok(document.objects.clone()),
        "as YAML:\n{yaml}"
    );

    if violations.is_empty() {
        let compiled = CompiledConfig::new(policies_standard::standard()).install(&config);
        let compiled = compiled.unwrap_or_else(|error| {
            panic!("the config passed the checks, but does not compile: {error}")
        });
        assert!(
            compiled.install(&Config::default()).is_ok(),
            "the empty config can't be installed"
        );
    }
}
