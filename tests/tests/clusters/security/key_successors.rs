//! A thief can rotate a stolen key, so its deletion also revokes its successors from self-service.

use std::{net::SocketAddr, thread};

use phalanx_tests::{
    gwctl::{Gwctl, formed},
    http,
};
use serde_json::Value;

const CONFIG: &str = "\
version: 1
policies:
  keys: {type: api-key}
  me: {type: account, allow: [rotate]}
consumers: {acme: {}, bolt: {}}
routes:
  api:
    policies: [keys, me]
    respond: {status: 200}
";

struct Key {
    id: String,
    credential: String,
}

impl Key {
    fn read(issued: &Value) -> Self {
        Self {
            id: issued["id"].as_str().expect("an id").to_owned(),
            credential: issued["key"].as_str().expect("a key").to_owned(),
        }
    }

    fn create(gwctl: &Gwctl, consumer: &str) -> Self {
        Self::read(&gwctl.json(&format!("key create --consumer {consumer} --wait all")))
    }

    /// Returns the successor, or `None` if the rotation is refused.
    fn rotate(&self, proxy: SocketAddr) -> Option<Self> {
        let mut connection = http::connect(proxy).expect("the node listens");
        let headers = [("x-api-key", self.credential.as_str())];
        let answer = http::exchange(&mut connection, "POST", "/.auth/me/rotate", &headers, b"")
            .expect("the node responds");
        (answer.status < 300).then(|| Self::read(&answer.json()))
    }

    fn works(&self, proxy: SocketAddr) -> bool {
        let answer = http::get(proxy, "/", &[("x-api-key", self.credential.as_str())]);
        answer.expect("the node responds").status == 200
    }
}

fn count_keys(gwctl: &Gwctl, options: &str) -> usize {
    let list = gwctl.json(&format!("key list {options}"));
    list["items"].as_array().expect("a list").len()
}

#[test]
fn a_deleted_key_takes_its_successors_along() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let proxy = cluster.nodes[0].proxy;
    let applied = gwctl.feed("apply -f - --wait all", CONFIG);
    assert_eq!(applied.code, 0, "{}", applied.err);

    let stolen = Key::create(&gwctl, "acme");
    let second = stolen.rotate(proxy).unwrap();
    let third = second.rotate(proxy).unwrap();
    let by_operator = Key::read(&gwctl.json(&format!("key rotate {} --wait all", third.id)));
    let raced = Key::create(&gwctl, "bolt");

    let list = gwctl.must("key list --consumer acme");
    for origin in [
        "created".to_owned(),
        format!("self-service from {}", stolen.id),
        format!("rotated from {}", third.id),
    ] {
        assert!(list.contains(&origin), "{origin}: {list}");
    }
    assert!(!list.contains(&raced.id), "{list}");
    assert_eq!(count_keys(&gwctl, "--origin self-service"), 2);
    gwctl.fails("key list --consumer acmee", 3, "did you mean acme?");

    // The thief rotates for as long as the cluster allows it.
    let delete = format!("key delete {} --wait all", raced.id);
    let thief = thread::spawn(move || {
        let mut newest = raced;
        while let Some(next) = newest.rotate(proxy) {
            newest = next;
        }
    });
    gwctl.must(&delete);
    thief.join().unwrap();
    assert_eq!(count_keys(&gwctl, "--consumer bolt"), 0);

    // The first two keys disappear, as after their expiry.
    gwctl.must("cluster freeze incident");
    for key in [&stolen, &second] {
        gwctl.must(&format!(
            "key delete {} --keep-successors --wait all",
            key.id
        ));
    }
    assert!(third.works(proxy));

    let deleted = gwctl.must(&format!("key delete {} --wait all", stolen.id));
    assert!(deleted.contains(&third.id), "{deleted}");
    assert!(!third.works(proxy) && by_operator.works(proxy));
    gwctl.fails(&format!("key delete {}", stolen.id), 3, "there is no key");
}
