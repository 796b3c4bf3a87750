//! The config of the gateway: `gateway.yaml`, and the objects that a document can't contain.

use std::net::SocketAddr;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base::hex;
use model::{
    Config, Kind, Name, Op,
    config::Secrets,
    document::{self, Document},
};
use serde_json::{Value, json};

/// Returns a config whose upstreams and identity provider are all at the address `backend`.
pub(super) fn create(backend: SocketAddr, syslog: SocketAddr) -> Config {
    let text = include_str!("gateway.yaml").replace("BACKEND", &backend.to_string());
    let text = text.replace("SYSLOG", &syslog.to_string());
    let mut config = Config::default();
    config.cluster_secrets = Some(Secrets::single([7; 32]).into());

    let mut change = Document::read(&text)
        .expect("gateway.yaml is valid")
        .change(&config);
    change
        .ops
        .extend(create_other_objects().map(|(kind, name, spec)| Op::Put {
            kind,
            name: Name::new(name).expect("the name is valid"),
            doc: document::canonical(&spec),
        }));
    assert_eq!(
        gateway_check::check(&policies_standard::standard(), &config, &change),
        []
    );
    config.apply(&change);
    config
}

fn create_other_objects() -> [(Kind, &'static str, Value); 8] {
    let files = |name: &str, text: &str| {
        json!(
            model::PolicyFiles::pack(&[(name.to_owned(), text.to_owned())].into())
                .expect("the file is small")
        )
    };
    let rotating_key = |policy: &str, algorithm: &str, key: &[u8]| {
        let value = hex::encode(key);
        json!({"policy": policy, "algorithm": algorithm, "value": value, "used_from_s": 1})
    };
    let pair =
        EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("a key can be created");
    let signing_key = pair.to_pkcs8v1().expect("a key can be written");
    let api_key =
        json!({"consumer": "acme", "digest": "5a".repeat(32), "hint": "abcd", "issued_at_s": 1});
    [
        (Kind::Key, "key", api_key),
        (
            Kind::Secret,
            "idp",
            json!({"value": "the secret of the gateway at the provider"}),
        ),
        (Kind::Secret, "hook", json!({"value": "whsec_c2VjcmV0"})),
        (
            Kind::RotatingKey,
            "sessions",
            rotating_key("login", "session", &[9; 32]),
        ),
        (
            Kind::RotatingKey,
            "tokens",
            rotating_key("issuer", "ES256", signing_key.as_ref()),
        ),
        (
            Kind::Schema,
            "openapi",
            files("openapi.yaml", include_str!("openapi.yaml")),
        ),
        (
            Kind::RuleSet,
            "rules",
            files("rules.conf", include_str!("rules.conf")),
        ),
        (
            Kind::Schema,
            "protos",
            files("shop.proto", include_str!("shop.proto")),
        ),
    ]
}
