//! The effects of changes of the cluster on the state, and on its records.

use std::{collections::BTreeSet, time::Duration};

use base::address_set::AddressSet;
use model::{
    Code, Kind, NodeId, Op, Revision,
    cluster::{
        AdminToken, ClusterChange, ClusterMember, ClusterOutcome, Founding, GossipKey, JoinToken,
        Login, MemberSecrets, Role, Secret,
    },
    feature::FeatureLevel,
    orders::OrderChange,
    rollout::DefaultGuard,
    switch::{
        Cause, MaintenanceScope, MaintenanceSubject, MaintenanceTerms, PAGE_BYTES_MAX, SwitchChange,
    },
    usage::QuotaUsage,
};
use serde_json::json;

use super::rollouts::{Machine, name, put, request};
use crate::state::{
    outcomes::fingerprint_of_ops,
    types::{Command, Request, Response},
};

impl Machine {
    /// Applies the change of an admin, and returns the code of its refusal.
    fn refusal(&mut self, change: ClusterChange) -> Option<Code> {
        match self.apply(request(Command::Cluster(change), None)) {
            Response::Cluster(ClusterOutcome::Refused { code, .. }) => Some(code),
            _ => None,
        }
    }

    /// Applies a change that must have an effect, also on the config's copies and after a restart.
    #[track_caller]
    fn store(&mut self, change: &ClusterChange) {
        let before = self.state.cluster.clone();
        assert_eq!(self.refusal(change.clone()), None, "{change:?}");
        let after = self.state.clone();
        assert_ne!(after.cluster, before, "{change:?}");

        self.restart();
        let config = &self.state.config;
        assert_eq!(self.state.cluster, after.cluster, "{change:?}");
        assert_eq!(config.cluster_secrets, after.config.cluster_secrets);
        for config in [config, &after.config] {
            assert_eq!(config.switches, after.cluster.switches, "{change:?}");
            assert_eq!(config.leases, after.cluster.leases, "{change:?}");
        }
    }

    fn token_ids(&self) -> Vec<&str> {
        let tokens = self.state.cluster.all_admin_tokens();
        tokens.map(|(id, _)| id.as_str()).collect()
    }
}

fn secret(byte: u8) -> Secret<String> {
    Secret(base::hex::encode(&[byte; 32]))
}

fn token(team: Option<&str>) -> AdminToken {
    AdminToken {
        digest: String::new(),
        role: Role::Operator,
        upstream: None,
        team: team.map(name),
        label: String::new(),
        expires_at_ms: None,
    }
}

fn put_admin_token(id: &str, team: Option<&str>) -> ClusterChange {
    ClusterChange::PutAdminToken {
        id: id.into(),
        token: token(team),
    }
}

fn put_join_token(id: &str) -> ClusterChange {
    let token = JoinToken {
        digest: String::new(),
        expires_at_ms: u64::MAX,
        uses_left: 9,
        used_by: BTreeSet::new(),
    };
    ClusterChange::PutJoinToken {
        id: id.into(),
        token,
    }
}

fn log_in(id: &str, team: Option<&str>) -> ClusterChange {
    let login = Login {
        token: token(team),
        sso: name("corp"),
        sso_changed: Revision(1),
        number: 0,
    };
    ClusterChange::LogIn {
        id: id.into(),
        login,
    }
}

fn drain(address: &str) -> ClusterChange {
    ClusterChange::Drain {
        upstream: name("a"),
        address: address.into(),
    }
}

fn switch(change: SwitchChange) -> ClusterChange {
    ClusterChange::Switch { change }
}

fn block(network: &str, duration: Option<Duration>) -> ClusterChange {
    switch(SwitchChange::Block {
        networks: vec![network.parse().unwrap()],
        duration,
        cause: Cause::default(),
    })
}

fn scope(team: Option<&str>, host: &str) -> MaintenanceScope {
    MaintenanceScope {
        team: team.map(name),
        subject: MaintenanceSubject::Host(host.to_owned()),
    }
}

fn start_maintenance(team: Option<&str>, host: &str, page: Option<&str>) -> ClusterChange {
    switch(SwitchChange::StartMaintenance {
        scope: scope(team, host),
        terms: MaintenanceTerms {
            except: AddressSet::parse_valid(&["10.0.0.0/8".to_owned()]),
            page: page.map(Into::into),
            ..MaintenanceTerms::default()
        },
        cause: Cause::default(),
    })
}

fn form() -> ClusterChange {
    ClusterChange::Form {
        founding: Founding {
            cluster_id: "c".into(),
            epoch: 1,
            ca_certificate: String::new(),
            ca_key: secret(0),
            pepper: secret(0),
            pepper_number: 0,
            restored_revision: 0,
        },
        node_id: NodeId(1),
        node: ClusterMember::default(),
        admin_token_id: "first".into(),
        admin_token: token(None),
        gossip_key: GossipKey {
            id: 1,
            secret: secret(0),
        },
    }
}

fn member_secrets(byte: u8) -> MemberSecrets {
    MemberSecrets {
        gossip: secret(byte),
        tickets: secret(byte + 100),
    }
}

fn replace_secrets(byte: u8) -> ClusterChange {
    ClusterChange::ReplaceSecrets {
        ca_certificate: String::new(),
        ca_key: secret(byte),
        pepper: secret(byte),
        secrets: member_secrets(byte),
        keeps_counts: true,
    }
}

/// Returns a machine whose revision 1 has the `sso` of [`log_in`].
fn with_sso() -> Machine {
    let mut machine = Machine::default();
    machine.change(put(
        Kind::Sso,
        "corp",
        &json!({"issuer": "i", "grants": []}),
    ));
    machine
}

#[test]
fn a_restart_neither_loses_nor_brings_back_a_part_of_the_cluster() {
    let address = "10.0.0.1:80".parse().unwrap();
    let register = || ClusterChange::Register {
        upstream: name("a"),
        address,
        ttl: Duration::from_secs(30),
    };
    let expire = |is_held| ClusterChange::ExpireLeases {
        upstream: name("a"),
        addresses: vec![address],
        is_held,
    };
    let guard = Some(DefaultGuard {
        duration: Duration::from_secs(60),
        one_node_first: false,
    });

    let order = |change| ClusterChange::Order { change };

    let mut machine = with_sso();
    machine.apply(Request {
        feature_level: FeatureLevel::base(),
        ..Request::new("test", Command::Usage(Vec::new()))
    });
    for change in [
        form(),
        order(OrderChange::Request {
            name: name("shop"),
            leaf: String::new(),
        }),
        order(OrderChange::Wait {
            key: "k".into(),
            until_s: 1,
        }),
        put_join_token("j"),
        ClusterChange::DeleteJoinToken { id: "j".into() },
        put_admin_token("t", None),
        ClusterChange::DeleteAdminToken { id: "t".into() },
        log_in("l", None),
        ClusterChange::DeleteAdminToken { id: "l".into() },
        ClusterChange::Freeze {
            reason: "sale".into(),
            by: "ana".into(),
        },
        ClusterChange::Unfreeze,
        ClusterChange::SetDefaultGuard { guard },
        ClusterChange::SetDefaultGuard { guard: None },
        drain("10.0.0.1:80"),
        ClusterChange::Undrain {
            upstream: name("a"),
            address: "10.0.0.1:80".into(),
        },
        register(),
        expire(true),
        expire(false),
        register(),
        ClusterChange::Deregister {
            upstream: name("a"),
            address,
        },
        ClusterChange::Evict { node_id: NodeId(1) },
        ClusterChange::Release {
            node_ids: vec![NodeId(1)],
            secrets: member_secrets(1),
        },
        replace_secrets(2),
    ] {
        machine.store(&change);
    }
}

#[test]
fn a_restart_neither_loses_nor_brings_back_a_switch_or_a_part_of_a_page() {
    // The odd start puts a character across the end of a record.
    let page = format!("a{}", "ü".repeat(PAGE_BYTES_MAX / 2 - 1));
    let mut machine = Machine::default();
    for change in [
        block("10.0.0.1", None),
        block("10.0.0.1", Some(Duration::ZERO)),
        block("fd00::/8", None),
        switch(SwitchChange::DeleteExpiredBlocks),
        switch(SwitchChange::Unblock {
            networks: vec!["fd00::/8".parse().unwrap()],
        }),
        start_maintenance(None, "a", Some(&page)),
        start_maintenance(None, "ab", Some(&page)),
        start_maintenance(None, "a", Some("short")),
        start_maintenance(None, "a", None),
        switch(SwitchChange::StopMaintenance {
            scope: scope(None, "ab"),
        }),
    ] {
        machine.store(&change);
    }
}

#[test]
fn the_maintenances_of_a_team_end_with_the_team() {
    let mut machine = Machine::default();
    let start = start_maintenance(Some("pay"), "a", Some("page"));
    assert_eq!(machine.refusal(start.clone()), Some(Code::NotFound));
    machine.store(&start_maintenance(None, "a", None));
    let without_team = machine.state.config.switches.clone();

    machine.change(put(Kind::Team, "pay", &json!({})));
    machine.store(&start);
    machine.change(vec![Op::Delete {
        kind: Kind::Team,
        name: name("pay"),
    }]);
    for _ in 0..2 {
        assert_eq!(machine.state.config.switches, without_team);
        machine.restart();
    }
}

#[test]
fn the_tokens_and_logins_of_a_team_end_with_the_team() {
    let mut machine = with_sso();
    for team in ["pay", "web"] {
        let refusal = machine.refusal(put_admin_token(team, Some(team)));
        assert_eq!(refusal, Some(Code::NotFound));
        let refusal = machine.refusal(log_in("early", Some(team)));
        assert_eq!(refusal, Some(Code::Unauthenticated));

        machine.change(put(Kind::Team, team, &json!({})));
        machine.store(&put_admin_token(team, Some(team)));
        machine.store(&log_in(&format!("{team}-login"), Some(team)));
    }
    machine.store(&put_admin_token("platform", None));

    let mut ops = put(Kind::Consumer, "acme", &json!({}));
    ops.push(Op::Delete {
        kind: Kind::Team,
        name: name("pay"),
    });
    machine.change(ops);
    assert_eq!(machine.token_ids(), ["platform", "web", "web-login"]);

    machine.change(put(Kind::Team, "pay", &json!({})));
    machine.restart();
    assert_eq!(machine.token_ids(), ["platform", "web", "web-login"]);
}

#[test]
fn the_id_of_a_token_or_switch_has_at_most_1_kib() {
    let mut machine = with_sso();
    for (bytes, expected) in [(1_024, None), (1_025, Some(Code::Invalid))] {
        let id = "a".repeat(bytes);
        for change in [
            put_join_token(&id),
            put_admin_token(&id, None),
            log_in(&id, None),
            drain(&id),
            start_maintenance(None, &id, None),
        ] {
            assert_eq!(machine.refusal(change), expected);
        }
    }
}

#[test]
fn a_rotation_forgets_the_old_peppers_that_no_key_uses() {
    let mut machine = Machine::default();
    machine.store(&form());
    let key = json!({
        "consumer": "acme",
        "digest": "0".repeat(64),
        "pepper": 1,
        "hint": "",
        "issued_at_s": 1,
    });
    machine.change(put(Kind::Key, "k", &key));
    for byte in 1..=4 {
        machine.store(&replace_secrets(byte));
    }

    let secrets = machine.state.config.cluster_secrets.as_ref().unwrap();
    assert_eq!((secrets.pepper, secrets.pepper_number), ([4; 32], 4));
    assert_eq!(secrets.old_peppers, [[3; 32], [1; 32]]);
    assert_eq!(secrets.tickets, [104; 32]);
}

#[test]
fn reset_and_deleted_usage_stays_so_after_a_restart() {
    let reset = |key| QuotaUsage {
        key,
        resets: 1,
        ..QuotaUsage::default()
    };
    let mut machine = Machine::default();
    let keys = vec![reset(1), reset(2), reset(3)];
    machine.refusal(ClusterChange::ResetUsage { keys });
    machine.refusal(ClusterChange::DeleteUsage { keys: vec![1, 3] });
    for _ in 0..2 {
        let keys: Vec<u64> = machine.state.usage.iter().map(|used| used.key).collect();
        assert_eq!(keys, [2]);
        machine.restart();
    }
}

#[test]
fn the_audit_log_has_only_the_successful_changes_of_admins() {
    let mut machine = Machine::default();
    machine.apply(Request::new("cluster", Command::Cluster(drain("a"))));
    let unknown = ClusterChange::DeleteAdminToken { id: "t".into() };
    assert_eq!(machine.refusal(unknown), Some(Code::NotFound));
    assert_eq!(machine.state.history.events().count(), 0);

    machine.store(&drain("b"));
    assert_eq!(machine.state.history.events().count(), 1);
}

#[test]
fn each_part_of_an_operation_is_in_its_fingerprint() {
    let put = |kind, object: &str, doc: &str| Op::Put {
        kind,
        name: name(object),
        doc: doc.as_bytes().into(),
    };
    let set_created = |created| Op::SetCreated {
        kind: Kind::Route,
        name: name("a"),
        created: Revision(created),
    };
    let delete = || Op::Delete {
        kind: Kind::Route,
        name: name("a"),
    };
    let changes = [
        vec![put(Kind::Route, "a", "12")],
        vec![put(Kind::Group, "a", "12")],
        vec![put(Kind::Route, "b", "12")],
        vec![put(Kind::Route, "a", "2")],
        vec![put(Kind::Route, "a1", "2")],
        vec![put(Kind::Route, "a", "12"), delete()],
        vec![delete()],
        vec![set_created(1)],
        vec![set_created(2)],
    ];
    let fingerprints: BTreeSet<u32> = changes.iter().map(|ops| fingerprint_of_ops(ops)).collect();
    assert_eq!(fingerprints.len(), changes.len());
}

#[test]
fn the_position_of_an_audit_sink_survives_a_restart() {
    let mut machine = Machine::default();
    let sink = json!({"type": "syslog", "upstream": "u", "audit": true});
    machine.change(put(Kind::Sink, "siem", &sink));
    let sinks = [(name("siem"), 1)].into();
    machine.refusal(ClusterChange::AuditDelivered { sinks });
    machine.restart();
    assert_eq!(machine.state.history.delivered()[&name("siem")], 1);
}

#[test]
fn a_join_token_expires_by_the_time_in_the_log_entry() {
    let mut machine = Machine::default();
    let mut change = put_join_token("j");
    if let ClusterChange::PutJoinToken { token, .. } = &mut change {
        token.expires_at_ms = 5_000;
    }
    machine.store(&change);

    for (at_ms, members) in [(5_000, 0), (4_999, 1)] {
        let admit = ClusterChange::Admit {
            token_id: "j".into(),
            token_digest: String::new(),
            node: ClusterMember::default(),
            feature_level: 0,
        };
        machine.apply(Request {
            at_ms,
            ..Request::new("test", Command::Cluster(admit))
        });
        assert_eq!(machine.state.cluster.nodes.len(), members);
    }
}

#[test]
fn a_retry_of_a_change_that_grants_or_revokes_access_is_not_applied_again() {
    for change in [
        put_join_token("j"),
        put_admin_token("t", None),
        log_in("l", None),
        replace_secrets(1),
        drain("a"),
        ClusterChange::DeleteAdminToken { id: "t".into() },
        ClusterChange::Unfreeze,
        ClusterChange::Record,
    ] {
        assert!(!change.is_repeatable(), "{change:?}");
    }

    let mut machine = Machine::default();
    let create = || Request {
        idempotency_key: Some("once".into()),
        ..Request::new("test", Command::Cluster(put_admin_token("t", None)))
    };
    machine.apply(create());
    machine.store(&ClusterChange::DeleteAdminToken { id: "t".into() });
    machine.apply(create());
    assert!(machine.token_ids().is_empty());
}
