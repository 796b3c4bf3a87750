//! Translates configs, and checks the results in the data plane.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cases;
mod certificates;
mod deck;
mod fails_closed;
mod faithful;
mod gateway_rules;
mod large_configs;
mod listeners;
mod nginx_files;
mod nginx_order;
mod nginx_protections;
mod nginx_sites;
mod odd_values;
mod openapi_security;
mod raw_paths;
mod spreadsheets;
mod sweeps;
mod traefik_setups;
mod usual_setups;

use gateway_proxy::CompiledConfig;
use model::{
    Change, Config, Kind, Name, Op,
    address_list::NETWORKS_FILE,
    api::ExplainRequest,
    document::{Document, canonical},
};
use serde_json::{Value, json};

/// Returns the config of a valid document. Objects that the document only refers to are created.
fn config(document: &str, references: &[(Kind, &str, &str)]) -> Config {
    let mut document =
        Document::read(document).unwrap_or_else(|violations| panic!("{violations:?}\n{document}"));
    let mut config = Config::default();
    let put = |(kind, name, doc): &(Kind, &str, &str)| Op::Put {
        kind: *kind,
        name: Name::new(name).unwrap(),
        doc: doc.as_bytes().into(),
    };
    config.apply(&Change {
        base: config.revision,
        ops: references.iter().map(put).collect(),
    });

    assume_uploads(&mut document, &mut config);
    let change = document.change(&config);
    assert_eq!(
        model::check::check(&config, &change, &policies_standard::standard()),
        []
    );
    assert_eq!(
        gateway_check::check(&policies_standard::standard(), &config, &change),
        []
    );
    config.apply(&change);
    config
}

/// Gives each site `index.html` and `sub/index.html`, and each address list one network, instead of
/// the files that `from` names.
fn assume_uploads(document: &mut Document, config: &mut Config) {
    for ((kind, name), doc) in &mut document.objects {
        let files: &[(&str, &str)] = match kind {
            Kind::Site => &[("index.html", "page"), ("sub/index.html", "page")],
            Kind::AddressList => &[(NETWORKS_FILE, "192.0.2.0/24\n")],
            _ => continue,
        };
        let holder = config.holder_of(name);
        let files = files.iter().map(|(path, text)| (*path, text.as_bytes()));
        let digest = config.contents.assume_files(&holder, files).unwrap();

        let mut object: Value = serde_json::from_slice(doc).unwrap();
        object.as_object_mut().unwrap().remove("from").unwrap();
        object["digest"] = json!(digest);
        *doc = canonical(&object);
    }
}

/// Returns the name of the route for a request.
fn route(compiled: &CompiledConfig, method: &str, url: &str) -> Option<String> {
    let request = ExplainRequest {
        method: method.to_owned(),
        url: url.to_owned(),
        ..ExplainRequest::default()
    };
    compiled
        .explain(&request)
        .route
        .map(|name| name.to_string())
}
