//! A customer's requests to a running gateway with the policy `account`. `@key` stands for its API
//! key. The names of all objects of a second customer contain [`MARK`].

use std::{sync::LazyLock, thread};

use aws_lc_rs::hmac;
use base::hex;
use gateway_proxy::{Gateway, Registry, Settings};
use model::{
    Config, Kind, Name, Op, Revision,
    cluster::Secret,
    config::Secrets,
    document::{self, Document},
};
use policies_auth::{Rotation, Rotations};
use policy::cluster::key_rotation::RotatedKey;
use serde_json::json;
use tokio::sync::watch;

use super::request::client;

const MARK: &str = "zq7";
const KEY: &str = "the-key-of-acme";
const PEPPER: [u8; 32] = [7; 32];
const CONFIG: &str = "
version: 1
groups: {paid: {}, zq7-plan: {}}
consumers: {acme: {groups: [paid]}, zq7: {groups: [zq7-plan]}}
policies:
  keys: {type: api-key}
  plan: {type: quota, by: [consumer, route], limit: {requests: 10, per: day}}
  me: {type: account, allow: [usage, rotate]}
routes:
  api: {match: [{path: {prefix: /api}}], policies: [keys, plan, me], respond: {status: 200}}
  raw: {raw_path: true, respond: {status: 200}}
";

static GATEWAY: LazyLock<Gateway> = LazyLock::new(|| {
    let mut settings = Settings::new(([127, 0, 0, 1], 0).into());
    settings.options.workers = 1;
    let (_, configs) = watch::channel(create_config().into());
    let catalog = policies_standard::standard();
    let gateway = Gateway::start(settings, catalog, configs, &Registry::new());
    let gateway = gateway.expect("the gateway can listen");
    assert_eq!(gateway.installed().borrow().error, None);

    let rotations = gateway.policy_state().get::<Rotations>();
    let mut queue = rotations.expect("the type has started").receive();
    thread::spawn(move || {
        while let Some(rotation) = queue.blocking_recv() {
            grant(rotation);
        }
    });
    gateway
});

fn create_config() -> Config {
    let mut config = Config::default();
    config.cluster_secrets = Some(Secrets::single(PEPPER).into());
    let document = Document::read(CONFIG).expect("the config is valid");
    let mut ops = document.change(&config).ops;

    let own = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &PEPPER), KEY.as_bytes());
    for (consumer, digest) in [("acme", hex::encode(own.as_ref())), (MARK, "5a".repeat(32))] {
        let key = json!({"consumer": consumer, "digest": digest, "hint": "", "issued_at_s": 1});
        ops.push(Op::Put {
            kind: Kind::Key,
            name: Name::new(&format!("k{consumer}")).expect("the name is valid"),
            doc: document::canonical(&key),
        });
    }
    config.with_ops(&ops)
}

/// Grants each rotation. The new key has the id of the old one, so that the response shows it.
fn grant(Rotation { request, reply, .. }: Rotation) {
    let rotated = RotatedKey {
        id: Name::new(&request.key).expect("a key has a valid id"),
        credential: Secret(String::new()),
        expires_at: None,
        old_expires_at: None,
        revision: Revision(1),
    };
    // The client may have left.
    let _ = reply.send(Ok(rotated));
}

pub(super) fn fuzz(data: &[u8]) {
    let request = match std::str::from_utf8(data) {
        Ok(text) => text.replace("@key", KEY).into_bytes(),
        Err(_) => data.to_vec(),
    };
    let response = client::send(GATEWAY.address(), &request);
    let response = String::from_utf8_lossy(&response);

    // Other responses may quote the request.
    for answer in response.split("HTTP/1.1 ") {
        let Some((head, body)) = answer.split_once("\r\n\r\n") else {
            continue;
        };
        if !head.starts_with("200") || !body.starts_with('{') {
            continue;
        }
        assert!(!body.contains(MARK), "another customer's data: {body}");
        assert!(head.contains("no-store"), "a cache may store: {head}");
        assert!(
            String::from_utf8_lossy(&request).contains(KEY),
            "a client without a key got: {body}"
        );
    }
}
