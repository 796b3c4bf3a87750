//! Small configs with the expected documents and routes.
//!
//! `cases/NAME.EXT` is translated to `cases/NAME.document.yaml`, which `cargo xtask generate`
//! writes. `cases/NAME.requests` has requests with their routes.

use std::{fs, path::Path};

use gateway_proxy::CompiledConfig;
use import::{Imported, IncludedFile, Options};
use model::Kind;

use crate::{config, route};

const CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cases");
/// An upstream and a secret that documents refer to.
const REFERENCES: [(Kind, &str, &str); 2] = [
    (
        Kind::Upstream,
        "api",
        r#"{"targets":[{"address":"10.0.0.1:80"}]}"#,
    ),
    (
        Kind::Secret,
        "jwt-robot-https-idp.example",
        r#"{"value":"0123456789abcdef0123456789abcdef"}"#,
    ),
];

/// Reads the files that a config of nginx includes.
fn files(pattern: &str) -> Vec<IncludedFile> {
    let name = match pattern {
        "sites/*.conf" => "sites/status.conf",
        "htpasswd" => "htpasswd",
        _ => return Vec::new(),
    };
    vec![IncludedFile {
        name: name.to_owned(),
        text: fs::read_to_string(Path::new(CASES).join(name)).unwrap(),
    }]
}

fn translate(file: &str, options: &Options) -> Imported {
    let text = fs::read_to_string(Path::new(CASES).join(file)).unwrap();
    let imported = match file {
        "kong.yml" => import::kong(file, &text, options),
        "nginx.conf" => import::nginx(file, &text, &files, options),
        "openapi.yaml" => import::openapi(file, &text, &"api".parse().unwrap(), options),
        "gateway-api.yaml" => import::gateway_api(file, &text, options),
        _ => import::traefik(&[(file, text.as_str())], &|_| None, options),
    };
    imported.unwrap()
}

fn check_document(name: &str, imported: &Imported) {
    let expected =
        fs::read_to_string(Path::new(CASES).join(format!("{name}.document.yaml"))).unwrap();
    assert!(
        imported.document == expected,
        "{name}.document.yaml differs. Run `cargo xtask generate`, and review its changes."
    );
}

fn check_routes(name: &str, imported: &Imported) {
    let config = config(&imported.document, &REFERENCES);
    let compiled = CompiledConfig::new(policies_standard::standard())
        .install(&config)
        .unwrap();
    let requests = fs::read_to_string(Path::new(CASES).join(format!("{name}.requests"))).unwrap();
    for line in requests.lines().filter(|line| !line.starts_with('#')) {
        let (request, want) = line.split_once(" -> ").unwrap();
        let (method, url) = request.split_once(' ').unwrap();
        assert_eq!(
            route(&compiled, method, url).as_deref().unwrap_or("-"),
            want,
            "{name}: {request}"
        );
    }
}

fn check(file: &str) {
    let (name, _) = file.rsplit_once('.').unwrap();
    let imported = translate(file, &Options::default());
    check_routes(name, &imported);
    check_document(name, &imported);
}

#[test]
fn kong() {
    check("kong.yml");
}

#[test]
fn nginx() {
    check("nginx.conf");
}

#[test]
fn traefik() {
    check("traefik.yml");
    check("compose-traefik.yml");
}

#[test]
fn openapi() {
    check("openapi.yaml");
}

#[test]
fn gateway_api() {
    check("gateway-api.yaml");
}

#[test]
fn closed_routes_forward_to_the_old_gateway() {
    let options = Options {
        old_gateway: Some("http://10.0.0.5:8080".to_owned()),
        ..Options::default()
    };
    let imported = translate("nginx.conf", &options);
    let routes = &imported.value["routes"];
    assert_eq!(routes["www.example-php"]["upstream"], "old-gateway");
    assert_eq!(
        imported.value["upstreams"]["old-gateway"]["targets"][0]["address"],
        "10.0.0.5:8080"
    );
    assert!(!imported.document.contains("--old-gateway"));

    // The old gateway does not see the client's address.
    let admin = &translate("nginx.conf", &Options::default()).value["routes"]["www.example-admin"];
    assert!(admin["policies"].as_array().unwrap().contains(&"ip".into()));
    config(&imported.document, &REFERENCES);
}

#[test]
fn credentials_are_only_in_the_script() {
    let imported = translate("kong.yml", &Options::default());
    assert!(
        imported
            .credentials
            .contains("--verbatim <<'END0'\nname,key\nacme,acme-key-12345\nEND0\n")
    );
    assert!(
        !imported.document.contains("acme-key-12345")
            && !imported.document.contains("0123456789abcdef")
    );
}

#[test]
fn a_named_provider_replaces_only_credentials_that_the_file_lacks() {
    let import = |issuer: Option<&str>, consumers: &str| {
        let plugin = "{name: jwt, config: {key_claim_name: azp}}";
        let service = format!(
            "{{name: s, url: 'http://a', routes: [{{name: r, paths: [/]}}], plugins: [{plugin}]}}"
        );
        let text =
            format!("{{_format_version: '3.0', services: [{service}], consumers: [{consumers}]}}");
        let options = Options {
            issuer: issuer.map(str::to_owned),
            ..Options::default()
        };
        let imported = import::kong("kong.yml", &text, &options).unwrap();
        config(&imported.document, &[]);
        (
            imported.closed > 0,
            imported.document.contains("idp.example"),
        )
    };
    assert_eq!(import(None, ""), (true, false));
    assert_eq!(import(Some("https://idp.example"), ""), (false, true));

    // This file accepts only one client of the provider.
    let one_client = "{username: app, jwt_secrets: [{key: app, secret: a}]}";
    assert_eq!(
        import(Some("https://idp.example"), one_client),
        (true, false)
    );
}

#[test]
fn the_report_names_the_script() {
    let options = Options {
        credentials_file: Some("keys.sh".to_owned()),
        ..Options::default()
    };
    let document = translate("kong.yml", &options).document;
    assert!(document.contains("run `sh keys.sh`") && !document.contains("--credentials"));
}
