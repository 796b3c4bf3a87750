//! The edge cases of reverts, rollbacks and earlier configs.

use super::{
    owners::{PAY, with_teams},
    *,
};

#[test]
fn no_query_accepts_a_future_revision() {
    let past = with_teams().past();
    let now = past.config.revision;
    let future = now.next();
    for refused in [
        reason(past.revert(future)),
        reason(past.changes_of(future)),
        reason(past.rollback(PAY, future, &[])),
        reason(past.at(PAY, future)),
        reason(past.between(PAY, future, now)),
        reason(past.between(PAY, now, future)),
    ] {
        assert!(refused.contains("there is no revision 5"), "{refused}");
    }
    assert!(!past.is_undone(future));
}

#[test]
fn a_later_block_is_no_conflict_for_a_revert_but_another_change_is() {
    let acme = |spec: serde_json::Value| Op::Put {
        kind: Kind::Consumer,
        name: name("acme"),
        doc: document::canonical(&spec),
    };
    let mut log = Log::default();
    log.change(vec![acme(json!({}))]);
    let wrong = log.change(vec![acme(json!({"groups": ["gold"]}))]);
    log.change(vec![acme(json!({"groups": ["gold"], "disabled": true}))]);
    assert_eq!(log.past().revert(wrong).unwrap(), [acme(json!({}))]);

    log.change(vec![acme(json!({"groups": ["beta"], "disabled": true}))]);
    assert!(reason(log.past().revert(wrong)).contains("was changed again"));
}

#[test]
fn a_revert_completes_a_change_that_is_partly_undone() {
    let mut log = Log::default();
    let both = |value| {
        vec![
            put(Kind::Upstream, "a", value),
            put(Kind::Upstream, "b", value),
        ]
    };
    log.change(both(1));
    let wrong = log.change(both(2));
    log.change(vec![put(Kind::Upstream, "b", 1)]);
    assert!(!log.past().is_undone(wrong));
    assert_eq!(
        log.past().revert(wrong).unwrap(),
        [put(Kind::Upstream, "a", 1)]
    );
}

#[test]
fn a_change_records_only_the_objects_that_it_has_really_changed() {
    let mut log = with_teams();
    let revision = log.change(vec![
        put(Kind::Upstream, "a", 1),
        put(Kind::Upstream, "b", 1),
    ]);
    let has_changed = |object| {
        log.history
            .has_changed(revision, Kind::Upstream, &name(object))
    };
    assert_eq!(["a", "b"].map(has_changed), [false, true]);
}

#[test]
fn a_later_change_of_a_team_does_not_hide_its_objects() {
    let mut log = with_teams();
    let before = log.config.revision;
    log.change(vec![Op::Put {
        kind: Kind::Team,
        name: name("pay"),
        doc: document::canonical(&json!({"owns": ["pay.example"]})),
    }]);
    let config = log.past().at(PAY, before).unwrap();
    assert_eq!(
        (config.revision, contents(&config)),
        (before, contents(&log.config))
    );
}

#[test]
fn a_deletion_stays_revertible_although_later_changes_were_dropped() {
    let mut log = with_teams();
    let deleted = log.change(vec![delete("a")]);
    let later = log.change(vec![put(Kind::Upstream, "b", 1)]);
    log.history.advance_since(later, &mut log.touched);
    assert_eq!(
        log.past().revert(deleted).unwrap()[0],
        put(Kind::Upstream, "a", 1)
    );
}

#[test]
fn the_last_changes_after_a_revision_are_listed_oldest_first() {
    let mut log = Log::default();
    for value in 1..=4 {
        log.change(vec![put(Kind::Upstream, "a", value)]);
    }
    let events = log.past().events_after(Owner::Platform, Revision(1), 2);
    let numbers: Vec<u64> = events.iter().map(|event| event.number).collect();
    assert_eq!(numbers, [3, 4]);
}

#[test]
fn a_rollback_brings_back_no_credential_and_deletes_no_revocation() {
    let kinds = [
        Kind::Sso,
        Kind::Key,
        Kind::Secret,
        Kind::Certificate,
        Kind::RotatingKey,
        Kind::Revocation,
    ];
    let mut log = Log::default();
    let with_all = log.change(kinds.map(|kind| put(kind, "a", 1)).to_vec());
    let rollback = |log: &Log, revision| log.past().rollback(Owner::Platform, revision, &[]);
    assert!(rollback(&log, Revision(0)).unwrap().is_empty());

    let deletions = kinds.map(|kind| Op::Delete {
        kind,
        name: name("a"),
    });
    log.change(deletions.to_vec());
    assert!(rollback(&log, with_all).unwrap().is_empty());
}
