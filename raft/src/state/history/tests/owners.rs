use super::*;

pub(super) const PAY: Owner<'_> = Owner::Team("pay");
pub(super) const WEB: Owner<'_> = Owner::Team("web");

pub(super) fn put_empty(kind: Kind, object: &str) -> Op {
    Op::Put {
        kind,
        name: name(object),
        doc: document::canonical(&json!({})),
    }
}

/// Returns a log in which the platform, `pay` and `web` have one upstream each.
pub(super) fn with_teams() -> Log {
    let mut log = Log::default();
    log.change(vec![
        put_empty(Kind::Team, "pay"),
        put_empty(Kind::Team, "web"),
    ]);
    for upstream in ["a", "pay.a", "web.a"] {
        log.change(vec![put(Kind::Upstream, upstream, 1)]);
    }
    log
}

/// Returns for the platform, `pay` and `web` whether a change may have this base.
fn accepts_base(log: &Log, base: Revision) -> [bool; 3] {
    [Owner::Platform, PAY, WEB].map(|owner| {
        log.past().fulfills(&BaseCondition {
            base,
            owner,
            ops: &[],
            keep: &[],
        })
    })
}

#[test]
fn only_changes_of_the_same_owner_conflict_with_a_base() {
    let mut log = with_teams();
    let base = log.config.revision;
    log.generate(1);
    log.change(vec![put(Kind::Key, "k1", 1)]);
    assert_eq!(accepts_base(&log, base), [true, true, true]);

    log.change(vec![delete("web.a")]);
    assert_eq!(accepts_base(&log, base), [true, true, false]);
    log.change(vec![put(Kind::Upstream, "a", 2)]);
    assert_eq!(accepts_base(&log, base), [false, true, false]);
    assert_eq!(accepts_base(&log, Revision(u64::MAX)), [false; 3]);
}

#[test]
fn a_base_stays_valid_when_another_team_fills_the_history() {
    let mut log = with_teams();
    let base = log.config.revision;
    for value in 2..CHANGES_MAX as u64 + 10 {
        log.change(vec![put(Kind::Upstream, "web.a", value)]);
    }
    assert!(log.history.since() > base);

    let stored = records(&log.history);
    log.history = History::default();
    for (key, payload) in stored {
        log.history.load(&key, &payload).unwrap();
    }
    assert_eq!(accepts_base(&log, base), [true, true, false]);
    // The dropped changes of an owner still conflict.
    assert_eq!(accepts_base(&log, Revision(2)), [true, false, false]);
    assert_eq!(accepts_base(&log, Revision(1)), [false; 3]);
}

#[test]
fn a_kept_kind_conflicts_only_for_the_written_objects() {
    let mut log = with_teams();
    let base = log.config.revision;
    log.change(vec![put_empty(Kind::Consumer, "acme")]);
    for (written, is_accepted) in [("staff", true), ("acme", false)] {
        let condition = BaseCondition {
            base,
            owner: Owner::Platform,
            ops: &[put_empty(Kind::Consumer, written)],
            keep: &[Kind::Consumer],
        };
        assert_eq!(log.past().fulfills(&condition), is_accepted, "{written}");
    }
}

#[test]
fn rollbacks_and_diffs_have_the_objects_of_one_owner() {
    let mut log = with_teams();
    let base = log.config.revision;
    for upstream in ["a", "pay.a", "web.a"] {
        log.change(vec![put(Kind::Upstream, upstream, 2)]);
    }

    let past = log.past();
    for (owner, upstream) in [(Owner::Platform, "a"), (PAY, "pay.a")] {
        assert_eq!(
            past.rollback(owner, base, &[]).unwrap(),
            [put(Kind::Upstream, upstream, 1)]
        );
        assert_eq!(
            past.between(owner, base, past.config.revision)
                .unwrap()
                .len(),
            1
        );
        assert_eq!(past.events_after(owner, base, 10).len(), 1);
    }
}

#[test]
fn the_history_of_a_deleted_team_passes_to_no_other_owner() {
    let mut log = with_teams();
    let with_upstream = log.config.revision;
    let emptied = log.change(vec![delete("pay.a")]);
    log.change(vec![Op::Delete {
        kind: Kind::Team,
        name: name("pay"),
    }]);
    assert!(reason(log.past().revert(emptied)).contains("belonged to team pay"));

    log.change(vec![put_empty(Kind::Team, "pay")]);
    assert!(!log.past().is_change_of(PAY, emptied));
    assert!(log.past().at(PAY, with_upstream).is_err());
}

#[test]
fn a_base_from_before_a_restore_is_a_conflict() {
    let mut log = with_teams();
    let lost = log.config.revision.next();
    log.config.revision.0 += crate::EPOCH_STRIDE;
    assert_eq!(accepts_base(&log, lost), [false; 3]);
    assert_eq!(accepts_base(&log, log.config.revision), [true; 3]);
}

#[test]
fn a_deleted_consumer_has_its_last_version_but_not_for_a_later_team() {
    let remove = |kind: Kind, object: &str| Op::Delete {
        kind,
        name: name(object),
    };
    let mut log = with_teams();
    log.change(vec![put_empty(Kind::Consumer, "pay.c")]);
    let labeled = log.change(vec![Op::Put {
        kind: Kind::Consumer,
        name: name("pay.c"),
        doc: document::canonical(&json!({"labels": {"id": "pay.C"}})),
    }]);
    let last_change = |log: &Log, team: Option<&str>| {
        let past = log.past();
        let deleted = past.deleted_consumers(&model::Visibility::new(team.map(name)));
        deleted.get("pay.c").map(|stored| stored.changed)
    };
    assert_eq!(last_change(&log, None), None);

    log.change(vec![remove(Kind::Consumer, "pay.c")]);
    assert_eq!(last_change(&log, Some("pay")), Some(labeled));
    assert_eq!(last_change(&log, Some("web")), None);

    log.change(vec![delete("pay.a")]);
    log.change(vec![remove(Kind::Team, "pay")]);
    log.change(vec![put_empty(Kind::Team, "pay")]);
    assert_eq!(last_change(&log, Some("pay")), None);
    assert_eq!(last_change(&log, None), Some(labeled));
}
