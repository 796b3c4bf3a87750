//! Tests edits against a freeze, an open change, and their preconditions.

use model::{
    cluster::ConfigFreeze,
    files::{ContentsChange, Digest, Holder},
    rollout::{Guard, GuardReport, Verdict},
};

use super::*;
use crate::consensus::Expect;

const FROZEN: &str = "Unavailable: the config is frozen by ops: sale";
const WAITS: &str = "must be confirmed first";
const IS_GUARDED: &str = "is guarded, and has no verdict yet";
const NOT_OPEN: &str = "does not wait for a confirmation any more";
const OUTDATED: &str = "Conflict: the change was made for revision";

fn freeze(leader: &mut Leader) {
    leader.cluster().freeze = Some(ConfigFreeze {
        reason: "sale".into(),
        by: "ops".into(),
        since_ms: 0,
    });
}

fn guarded(edit: Edit) -> Edit {
    let guard = Some(Guard {
        duration_ms: 10_000,
        first_node: None,
        moves: Vec::new(),
    });
    Edit { guard, ..edit }
}

fn with_verdict(verdict: Verdict) -> Action {
    let report = GuardReport {
        verdict,
        reason: None,
        message: String::new(),
        rows: Vec::new(),
    };
    Action {
        guard: Some(Box::new(report)),
        ..action()
    }
}

fn confirm(revision: u64) -> ClusterChange {
    ClusterChange::Confirm {
        revision: Revision(revision),
    }
}

fn with_ops(ops: Vec<Op>) -> Edit {
    Edit {
        ops,
        ..edit(upstream("unused"))
    }
}

fn consumer(object: &str) -> Op {
    put(Kind::Consumer, object, "{}")
}

fn disable(object: &str) -> Op {
    put(Kind::Consumer, object, r#"{"disabled":true}"#)
}

fn based_on(revision: u64, op: Op) -> Edit {
    Edit {
        base: Some(Revision(revision)),
        ..edit(op)
    }
}

#[tokio::test]
async fn an_invalid_edit_or_a_bug_in_its_check_affects_no_other_edit() {
    let leader = Leader::new(&[]);
    leader.assert_batch([
        (upstream("invalid").into(), "does not compile"),
        (upstream("bug").into(), "Internal: a bug at"),
        (based_on(0, upstream("a")).into(), ADMITTED),
    ]);
}

#[tokio::test]
async fn a_freeze_allows_only_final_revocations_and_the_revert_of_the_open_change() {
    let revocation = |ends_at_s: u64| {
        format!(r#"{{"issuer":"i","tokens":"all","issued_before_s":9,"ends_at_s":{ends_at_s}}}"#)
    };
    let mut leader = Leader::new(&[
        consumer("acme"),
        put(Kind::Revocation, "expired", &revocation(10)),
        put(Kind::Revocation, "current", &revocation(1 << 40)),
    ]);
    freeze(&mut leader);
    for (edit, expected) in [
        (edit(disable("acme")), ADMITTED),
        (edit(delete(Kind::Revocation, "expired")), ADMITTED),
        (edit(delete(Kind::Revocation, "current")), FROZEN),
        (edit(upstream("a")), FROZEN),
        (edit(consumer("other")), FROZEN),
        (tentative(edit(disable("acme"))), FROZEN),
        (guarded(edit(disable("acme"))), FROZEN),
        (with_ops(vec![disable("acme"), upstream("a")]), FROZEN),
        (with_ops(Vec::new()), FROZEN),
        (reverting(1, edit(upstream("a"))), NOT_OPEN),
    ] {
        leader.assert_alone(edit, expected);
    }

    leader.cluster().freeze = None;
    leader.commit(vec![tentative(edit(upstream("a"))).into()]);
    freeze(&mut leader);
    leader.assert_alone(reverting(2, edit(delete(Kind::Upstream, "a"))), ADMITTED);
}

#[tokio::test]
async fn a_freeze_refuses_each_step_of_an_upload_except_its_end() {
    let digest = Digest::new(b"version");
    let begin = ContentsChange::Begin {
        digest,
        bytes: 1,
        room_bytes: 1,
    };
    let store = ContentsChange::Store {
        digest,
        chunks: Vec::new(),
    };
    let finish = ContentsChange::Finish {
        digest,
        generation: 0,
        list_bytes: 1,
        evicted: Vec::new(),
    };
    let abort = ContentsChange::Drop {
        uploads: vec![digest],
        versions: Vec::new(),
    };
    let request = |change| Request::new("ana", Command::Contents(Holder(None), change));

    let mut leader = Leader::new(&[]);
    leader.assert_alone(request(begin.clone()), ADMITTED);
    freeze(&mut leader);
    for step in [begin, store, finish] {
        leader.assert_alone(request(step), FROZEN);
    }
    leader.assert_alone(request(abort), ADMITTED);
}

#[tokio::test]
async fn only_the_renewal_of_a_certificate_bypasses_a_freeze_and_an_open_change() {
    let certificate = |object: &str, chain: &str, rest: &str| {
        let doc = format!(r#"{{"chain":"{chain}","key":"{chain}"{rest}}}"#);
        put(Kind::Certificate, object, &doc)
    };
    let acme = r#","acme":{}"#;
    let by_cluster = |ops| Edit {
        ops,
        ..Edit::default()
    };
    let renew = || certificate("acme", "renewed", acme);
    let renewal = || by_cluster(vec![renew()]);
    let assert_only_renewals = |leader: &Leader, refusal: &str| {
        leader.assert_alone(renewal(), ADMITTED);
        leader.assert_alone(reverting(9, renewal()), NOT_OPEN);
        let more_hosts = format!(r#"{acme},"hosts":["a.example"]"#);
        for edit in [
            edit(renew()),
            tentative(renewal()),
            by_cluster(vec![renew(), upstream("b")]),
            by_cluster(vec![certificate("acme", "renewed", &more_hosts)]),
            by_cluster(vec![certificate("acme", "renewed", "")]),
            by_cluster(vec![certificate("manual", "renewed", "")]),
            by_cluster(vec![certificate("other", "renewed", acme)]),
        ] {
            leader.assert_alone(edit, refusal);
        }
    };

    let mut leader = Leader::new(&[
        certificate("acme", "old", acme),
        certificate("manual", "old", ""),
    ]);
    freeze(&mut leader);
    assert_only_renewals(&leader, FROZEN);

    leader.cluster().freeze = None;
    leader.commit(vec![tentative(edit(upstream("a"))).into()]);
    assert_only_renewals(&leader, WAITS);
}

#[tokio::test]
async fn an_open_change_blocks_edits_until_a_job_ends_exactly_that_change() {
    let open = || edit(upstream("a"));
    let revert = |revision| reverting(revision, edit(delete(Kind::Upstream, "a")));
    let judge = |verdict| Job::from(request_by(&with_verdict(verdict), confirm(1)));
    let other = || Job::from(upstream("b"));
    let mut leader = Leader::new(&[]);

    leader.assert_batch([
        (tentative(open()).into(), ADMITTED),
        (other(), WAITS),
        (confirm(2).into(), ADMITTED),
        (other(), WAITS),
        (confirm(1).into(), ADMITTED),
        (revert(1).into(), NOT_OPEN),
        (other(), ADMITTED),
    ]);
    leader.assert_batch([
        (guarded(open()).into(), ADMITTED),
        (other(), IS_GUARDED),
        (revert(2).into(), NOT_OPEN),
        (guarded(revert(1)).into(), IS_GUARDED),
        (revert(1).into(), ADMITTED),
        (revert(1).into(), NOT_OPEN),
        (other(), ADMITTED),
    ]);
    for (verdict, expected) in [(Verdict::Passed, ADMITTED), (Verdict::Undecided, "by ana")] {
        leader.assert_batch([
            (guarded(tentative(open())).into(), ADMITTED),
            (judge(verdict), ADMITTED),
            (other(), expected),
        ]);
    }

    // Without a guard, no verdict ends the change.
    leader.commit(vec![tentative(open()).into()]);
    let reverted = Edit {
        action: Some(with_verdict(Verdict::Reverted)),
        ..revert(1)
    };
    leader.assert_batch([
        (reverted.into(), NOT_OPEN),
        (judge(Verdict::Passed), ADMITTED),
        (other(), WAITS),
        (delete(Kind::Key, "k").into(), ADMITTED),
        (tentative(edit(delete(Kind::Key, "k"))).into(), WAITS),
        (revert(1).into(), ADMITTED),
    ]);
}

#[tokio::test]
async fn a_sign_up_takes_no_name_that_the_revert_of_the_open_change_needs() {
    let open = || {
        let ops = vec![delete(Kind::Consumer, "acme"), put(Kind::Team, "pay", "{}")];
        Job::from(tentative(with_ops(ops)))
    };
    let mut leader = Leader::new(&[]);
    leader.assert_batch([
        (consumer("acme").into(), ADMITTED),
        (open(), ADMITTED),
        (consumer("acme").into(), WAITS),
        (consumer("pay.acme").into(), WAITS),
        (consumer("other").into(), ADMITTED),
    ]);

    leader.commit(vec![consumer("acme").into(), open()]);
    leader.assert_batch([
        (consumer("acme").into(), WAITS),
        (consumer("pay.acme").into(), WAITS),
        (put(Kind::Consumer, "other", "7").into(), WAITS),
        (consumer("other").into(), ADMITTED),
    ]);
}

#[tokio::test]
async fn an_edit_that_can_not_be_reverted_opens_no_change() {
    let mut leader = Leader::new(&[upstream("a")]);
    for ops in [
        vec![upstream("a")],
        vec![upstream("b"), delete(Kind::Upstream, "b")],
        vec![put(Kind::Secret, "s", r#"{"value":"v"}"#)],
    ] {
        let edit = guarded(tentative(with_ops(ops)));
        leader.commit(vec![edit.into(), upstream("a").into()]);
        assert_eq!(leader.state.history.unconfirmed(), None);
    }

    let edit = guarded(tentative(with_ops(vec![upstream("a"), upstream("b")])));
    let guard = edit.guard.clone();
    leader.commit(vec![edit.into()]);
    let open = leader.state.history.unconfirmed().unwrap();
    assert_eq!((open.within_ms, &open.guard), (Some(60_000), &guard));

    let revert = reverting(open.revision.0, with_ops(vec![delete(Kind::Upstream, "b")]));
    leader.commit(vec![revert.into()]);
    assert_eq!(leader.state.history.unconfirmed(), None);
}

#[tokio::test]
async fn a_base_conflicts_with_later_changes_of_the_same_owner() {
    let keeping_consumers = |op| Edit {
        keep: vec![Kind::Consumer],
        ..based_on(1, op)
    };
    let mut leader = Leader::new(&[put(Kind::Team, "pay", "{}")]);
    let initial = leader.state.clone();
    leader.assert_alone(based_on(2, upstream("a")), OUTDATED);

    for (earlier, edit, expected) in [
        (upstream("b"), based_on(1, upstream("a")), OUTDATED),
        (upstream("b"), based_on(1, upstream("pay.a")), ADMITTED),
        (upstream("pay.b"), based_on(1, upstream("a")), ADMITTED),
        (upstream("pay.b"), based_on(1, upstream("pay.a")), OUTDATED),
        (
            delete(Kind::Upstream, "b"),
            based_on(1, upstream("a")),
            ADMITTED,
        ),
        (consumer("b"), based_on(1, upstream("a")), OUTDATED),
        (consumer("b"), keeping_consumers(consumer("a")), ADMITTED),
        (consumer("b"), keeping_consumers(disable("b")), OUTDATED),
    ] {
        leader.state = initial.clone();
        leader.assert_batch([
            (earlier.clone().into(), ADMITTED),
            (edit.clone().into(), expected),
        ]);
        leader.commit(vec![earlier.into()]);
        leader.assert_alone(edit, expected);
    }
}

#[tokio::test]
async fn the_base_of_a_controller_conflicts_with_any_change_except_one_that_overtakes_it() {
    let generate = |base, object: &str| Edit {
        author: "kubernetes:prod".into(),
        ..based_on(base, upstream(object))
    };
    let mut leader = Leader::new(&[consumer("acme")]);
    leader.assert_alone(generate(1, "a"), "this controller may only change");
    leader.assert_alone(generate(1, "k8s.prod.a"), ADMITTED);
    leader.assert_alone(generate(2, "k8s.prod.a"), OUTDATED);

    leader.commit(vec![disable("acme").into()]);
    leader.assert_alone(generate(1, "k8s.prod.a"), OUTDATED);
    leader.is_overtaken = true;
    leader.assert_alone(generate(1, "k8s.prod.a"), ADMITTED);
}

#[tokio::test]
async fn only_the_deletion_of_keys_that_an_edit_does_not_name_spares_its_second_check() {
    let digest = "0".repeat(64);
    let key = format!(r#"{{"consumer":"c","digest":"{digest}","hint":"","issued_at_s":1}}"#);
    let objects = [
        put(Kind::Consumer, "c", "{}"),
        put(Kind::Key, "k", &key),
        upstream("a"),
    ];
    let expecting_key = Edit {
        expect: vec![Expect {
            kind: Kind::Key,
            name: name("k"),
            changed: Some(Revision(1)),
        }],
        ..edit(upstream("b"))
    };
    let delete_key = || Job::from(delete(Kind::Key, "k"));
    let delete_consumer = Job::from(delete(Kind::Consumer, "c"));
    let delete_token = Job::from(ClusterChange::DeleteAdminToken { id: "t".into() });

    for (overtaken, revocation, is_spared) in [
        (edit(upstream("b")), delete_key(), true),
        (edit(put(Kind::Key, "k", &key)), delete_key(), false),
        (expecting_key, delete_key(), false),
        (edit(upstream("b")), delete_consumer, false),
        (edit(upstream("b")), delete_token, false),
    ] {
        let mut leader = Leader::new(&objects);
        let token = AdminToken {
            digest: String::new(),
            role: Role::Viewer,
            upstream: None,
            team: None,
            label: String::new(),
            expires_at_ms: None,
        };
        leader.cluster().admin_tokens.insert("t".into(), token);

        let mut batch = leader.check(vec![overtaken.into()]);
        leader.commit(vec![revocation]);
        assert_eq!(batch.relink(&leader.state), is_spared);
        if is_spared {
            let entry = Entry {
                log_id: log_id(1, 2),
                payload: EntryPayload::Normal(batch.admitted.remove(0).1),
            };
            let response = leader.state.apply(&entry, &mut Vec::new());
            assert_eq!(response, Response::Change(Outcome::Applied(batch.revision)));
        }
    }
}

#[tokio::test]
async fn each_expected_object_must_be_at_its_revision() {
    let expect = |object: &str, changed: Option<u64>| Expect {
        kind: Kind::Upstream,
        name: name(object),
        changed: changed.map(Revision),
    };
    let mut leader = Leader::new(&[upstream("a")]);
    let changed = put(
        Kind::Upstream,
        "a",
        r#"{"targets":[{"address":"10.0.0.1:80"}]}"#,
    );
    leader.commit(vec![changed.into()]);

    for (last, expected) in [
        (expect("a", Some(2)), ADMITTED),
        (expect("b", None), ADMITTED),
        (expect("a", Some(1)), "last changed in revision 2, not 1"),
        (expect("a", Some(3)), "last changed in revision 2, not 3"),
        (expect("a", None), "Conflict: upstream a already exists"),
        (expect("b", Some(2)), "Conflict: there is no upstream b"),
    ] {
        let edit = Edit {
            expect: vec![expect("c", None), last],
            ..edit(upstream("c"))
        };
        leader.assert_alone(edit, expected);
    }
}

#[tokio::test]
async fn an_edit_undoes_no_revocation_that_came_after_its_request() {
    let leader = Leader::new(&[consumer("a"), consumer("b")]);
    let rewrite = || {
        Job::from(Edit {
            unrevoked: vec![(Kind::Consumer, name("a")), (Kind::Consumer, name("b"))],
            ..edit(consumer("b"))
        })
    };
    for revocation in [disable("b"), delete(Kind::Consumer, "b")] {
        leader.assert_batch([
            (rewrite(), ADMITTED),
            (revocation.into(), ADMITTED),
            (rewrite(), "Conflict: consumer b was deleted or disabled"),
        ]);
    }
}

#[tokio::test]
async fn only_a_request_for_the_consumer_ends_its_block() {
    const BLOCKED: &str = "is blocked, and this change would end the block";
    let enable = || put(Kind::Consumer, "a", r#"{"disabled":false}"#);
    let take_over = put(Kind::Consumer, "a", "{\"disabled\":true}\n");
    let heir = put(Kind::Consumer, "b", r#"{"aliases":["a"]}"#);
    let leader = Leader::new(&[disable("a")]);
    for (request, op, expected) in [
        ("PUT /v1/consumers/a", enable(), ADMITTED),
        ("PUT /v1/consumers/a", disable("a"), ADMITTED),
        ("PUT /v1/consumers/a", consumer("a"), BLOCKED),
        (
            "DELETE /v1/consumers/a",
            delete(Kind::Consumer, "a"),
            ADMITTED,
        ),
        ("POST /v1/apply", enable(), BLOCKED),
        ("POST /v1/apply", take_over, BLOCKED),
        ("POST /v1/apply", heir, BLOCKED),
        ("POST /v1/rollback", delete(Kind::Consumer, "a"), BLOCKED),
    ] {
        let action = Action::of_cluster(request, String::new());
        leader.assert_alone(edit_by(&action, op), expected);
    }
}

#[tokio::test]
async fn a_consumer_of_the_open_change_can_be_blocked_and_its_revert_keeps_the_block() {
    let digest = "0".repeat(64);
    let key = format!(r#"{{"consumer":"a","digest":"{digest}","hint":"","issued_at_s":1}}"#);
    let mut leader = Leader::new(&[]);
    leader.commit(vec![tentative(edit(consumer("a"))).into()]);
    leader.commit(vec![disable("a").into()]);
    leader.assert_alone(put(Kind::Key, "k", &key), WAITS);

    let past = leader.state.past();
    let mut ops = past.revert(Revision(1)).unwrap();
    leader.assert_alone(reverting(1, with_ops(ops.clone())), "a is blocked");

    model::block::keep(&past.config, &mut ops);
    leader.commit(vec![reverting(1, with_ops(ops)).into()]);
    assert_eq!(leader.state.history.unconfirmed(), None);
    assert!(model::block::is_blocked(&leader.state.config, &name("a")));

    // A new block leaves nothing to undo of an open change that has ended a block.
    let action = Action::of_cluster("PUT /v1/consumers/a", String::new());
    let unblock = edit_by(&action, put(Kind::Consumer, "a", r#"{"disabled":false}"#));
    leader.commit(vec![tentative(unblock).into()]);
    let open = leader.state.config.revision;
    leader.commit(vec![disable("a").into()]);
    assert!(leader.state.past().revert(open).unwrap().is_empty());
}

#[tokio::test]
async fn an_overtaken_batch_is_not_compiled_and_ends_at_its_first_refusal() {
    let digest = "0".repeat(64);
    let key = format!(r#"{{"consumer":"gone","digest":"{digest}","hint":"","issued_at_s":1}}"#);
    let mut leader = Leader::new(&[]);
    leader.is_overtaken = true;
    leader.assert_batch([
        (upstream("invalid").into(), ADMITTED),
        (upstream("a").into(), ADMITTED),
        (
            put(Kind::Key, "k", &key).into(),
            "a revocation has overtaken",
        ),
        (upstream("b").into(), UNCHECKED),
    ]);

    // The revert of the open change never fails.
    leader.assert_batch([
        (tentative(edit(upstream("a"))).into(), ADMITTED),
        (
            reverting(1, edit(put(Kind::Key, "k", &key))).into(),
            ADMITTED,
        ),
    ]);

    freeze(&mut leader);
    leader.assert_alone(upstream("a"), FROZEN);
}

fn release(digest: Digest, keep: &str) -> Op {
    let doc = format!(r#"{{"assets":"/assets","digest":"{digest}","keep":"{keep}"}}"#);
    put(Kind::Site, "app", &doc)
}

/// Returns a leader whose site has got the second version in revision 2.
fn with_two_releases() -> (Leader, [Digest; 2]) {
    let mut leader = Leader::new(&[]);
    let digests = ["assets/1.js", "assets/2.js"].map(|path| {
        let contents = &mut leader.state.config.contents;
        let files = [(path, path.as_bytes())];
        contents.assume_files(&Holder(None), files).unwrap()
    });
    for digest in digests {
        leader.commit(vec![release(digest, "1h").into()]);
    }
    (leader, digests)
}

fn earlier_versions(config: &Config) -> Vec<Digest> {
    let versions = config.contents.earlier_of(&name("app"));
    versions.map(|(digest, _)| digest).collect()
}

#[tokio::test]
async fn only_the_entry_of_a_site_names_the_revisions_that_it_undoes() {
    let undoing = |op| Edit {
        undoes: Revision(3)..Revision(4),
        ..edit(op)
    };
    let (mut leader, [first, second]) = with_two_releases();
    leader.commit(vec![delete(Kind::Site, "app").into()]);
    leader.commit(vec![undoing(release(second, "1h")).into()]);
    assert_eq!(earlier_versions(&leader.state.config), [first]);

    let requests = leader.commit(vec![undoing(upstream("a")).into()]);
    assert_eq!(requests[0].undoes, Revision(0)..Revision(0));
}

#[tokio::test]
async fn the_gate_sees_the_versions_that_an_edit_or_its_batch_restores_or_replaces() {
    const OPENS: &str = "opens earlier assets";
    let (mut leader, [first, second]) = with_two_releases();
    leader.commit(vec![release(second, "0s").into()]);
    let revert = Edit {
        undoes: Revision(3)..Revision(4),
        ..edit(release(second, "1h"))
    };
    for earlier in [revert.clone(), edit(release(first, "1h"))] {
        leader.assert_batch([(earlier.into(), ADMITTED), (upstream("open").into(), OPENS)]);
    }

    leader.commit(vec![upstream("open").into()]);
    leader.assert_alone(release(second, "1h"), ADMITTED);
    leader.assert_alone(revert, OPENS);
}

#[tokio::test]
async fn an_open_change_keeps_the_versions_that_it_withdraws_for_its_revert() {
    let (mut leader, [first, second]) = with_two_releases();
    leader.commit(vec![tentative(edit(release(second, "0s"))).into()]);
    assert!(earlier_versions(&leader.state.config).is_empty());

    let past = leader.state.past();
    assert_eq!(earlier_versions(&past.without_open_change()), [first]);
    let in_use = past.versions_in_use(&Holder(None), crate::runtime::now());
    assert!(in_use.contains(&first));

    leader.commit(vec![reverting(3, edit(release(second, "1h"))).into()]);
    assert_eq!(earlier_versions(&leader.state.config), [first]);
}
