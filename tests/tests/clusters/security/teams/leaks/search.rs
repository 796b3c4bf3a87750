//! The search of the console finds nothing of another owner. A response may repeat the marker of
//! its request, so these tests count the results.

use serde_json::{Value, json};

use super::{
    MARKER, TEAM_KINDS,
    site::{Request, Site},
};
use crate::security::teams::{document, route};

/// Returns the number of objects that a token finds in a list.
fn count(site: &Site, token: &str, target: &str) -> u64 {
    let (status, text) = site.send(token, "GET", &Request::new(target));
    assert_eq!(status, 200, "{target}: {text}");
    let list: Value = serde_json::from_str(&text).unwrap();
    list["total"].as_u64().unwrap()
}

/// Gives `pay` a route with a policy of the platform, which names a policy with the marker.
fn add_indirect_reference(site: &Site) {
    let mut team = site.read("/v1/teams/pay")["spec"].clone();
    team["uses"]["policies"] = json!(["shared", "callers"]);
    let callers = json!({"type": "any-of", "policies": ["hush-cards"]});
    let offer = json!({"policies": {"callers": callers}, "teams": {"pay": team}});
    let fields = json!({"policies": ["callers"], "upstream": "shared"});
    let own = json!({"routes": {"pay.indirect": route("/pay/indirect", fields)}});

    for (owner, sections) in [(&site.platform, offer), (&site.pay, own)] {
        let body = json!({"document": document(sections)});
        let request = Request::with_body("/v1/apply?wait=all", body);
        let (status, text) = site.send(&owner.token, "POST", &request);
        assert_eq!(status, 200, "{text}");
    }
}

#[test]
fn a_team_finds_only_its_own_objects() {
    let site = Site::start();
    add_indirect_reference(&site);

    let mut targets = vec![
        format!("/v1/teams?q={MARKER}"),
        format!("/v1/routes?q=pay.indirect+policy:{MARKER}"),
        "/v1/routes?q=/pay/inner".to_owned(),
    ];
    targets.extend(TEAM_KINDS.map(|kind| format!("/v1/{kind}?q={MARKER}")));
    for owner in [&site.hush, &site.platform] {
        let hint = &owner.key[owner.key.len() - 4..];
        targets.push(format!("/v1/keys?q=name:{}+hint={hint}", owner.key_id));
    }
    for target in &targets {
        assert_ne!(count(&site, &site.platform.token, target), 0, "{target}");
        assert_eq!(count(&site, &site.pay.token, target), 0, "{target}");
    }

    let by_visible_names = "/v1/routes?q=policy=callers+upstream=shared";
    assert_eq!(count(&site, &site.pay.token, by_visible_names), 1);
}
