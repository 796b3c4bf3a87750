use super::{
    owners::{PAY, WEB, put_empty, with_teams},
    *,
};

/// More changes than a budget holds.
const FLOOD: u64 = CHANGES_MAX as u64 + 10;

fn consumer(object: &str, value: u64) -> Op {
    Op::Put {
        kind: Kind::Consumer,
        name: name(object),
        doc: document::canonical(&json!({"labels": {"plan": value.to_string()}})),
    }
}

fn sign_up(log: &mut Log, prefix: &str) {
    for number in 0..FLOOD {
        log.change(vec![consumer(&format!("{prefix}c{number}"), 0)]);
    }
}

/// Returns the history that a restart loads from the records.
fn reloaded(history: &History) -> History {
    let mut loaded = History::default();
    for (key, payload) in records(history) {
        loaded.load(&key, &payload).unwrap();
    }
    loaded
}

/// Adds an action of a team's operator.
fn act(history: &mut History, config: &Config, team: &str) {
    let action = Action {
        role: Some(Role::Operator),
        team: Some(name(team)),
        ..Action::of_cluster("POST", String::new())
    };
    let applied = Applied {
        at_ms: 1,
        level: BASE_LEVEL,
        author: "ana",
        action: Some(&action),
    };
    history.add_event(&applied, (Vec::new(), 0), None, config, &mut Vec::new());
}

#[test]
fn a_full_history_drops_from_the_owner_that_has_the_most_except_for_early_entries() {
    for level in [early_entries::LEVEL_MAX, BASE_LEVEL] {
        let mut log = Log {
            level,
            ..with_teams()
        };
        let changed = log.change(vec![put(Kind::Upstream, "pay.a", 2)]);
        for value in 2..FLOOD {
            log.change(vec![put(Kind::Upstream, "web.a", value)]);
        }

        let past = log.past();
        let restored = (level == BASE_LEVEL).then(|| vec![put(Kind::Upstream, "pay.a", 1)]);
        assert_eq!(past.revert(changed).ok(), restored);
        assert_eq!(past.history.changes.len(), CHANGES_MAX);
        assert!(reason(past.rollback(WEB, changed, &[])).contains("is not known any more"));
    }
}

#[test]
fn deleted_teams_do_not_fill_the_history_for_good() {
    let mut log = with_teams();
    let changed = log.change(vec![put(Kind::Upstream, "pay.a", 2)]);
    log.change(vec![put(Kind::Upstream, "pay.b", 1)]);
    log.change(vec![put(Kind::Upstream, "pay.c", 1)]);
    for number in 0..FLOOD / 2 {
        let team = format!("t{number}");
        let upstream = format!("{team}.a");
        log.change(vec![put_empty(Kind::Team, &team)]);
        log.change(vec![put(Kind::Upstream, &upstream, 1)]);
        log.change(vec![delete(&upstream)]);
        log.change(vec![Op::Delete {
            kind: Kind::Team,
            name: name(&team),
        }]);
    }
    assert!(log.history.can_undo(changed));
}

#[test]
fn large_changes_displace_only_their_owners_changes() {
    let mut log = with_teams();
    let changed = log.change(vec![put(Kind::Upstream, "pay.a", 2)]);
    let padding = "x".repeat(33 << 20);
    let revisions = [1, 2, 3, 4].map(|value| {
        let doc = format!(r#"{{"note":"{value}{padding}","targets":[]}}"#);
        log.change(vec![Op::Put {
            kind: Kind::Upstream,
            name: name("web.a"),
            doc: doc.into_bytes().into(),
        }])
    });
    let can_undo = revisions.map(|revision| log.history.can_undo(revision));
    assert_eq!(can_undo, [false, false, true, true]);
    assert!(log.history.can_undo(changed));
}

#[test]
fn sign_ups_displace_no_other_change_and_readers_report_the_gap() {
    for (owner, prefix) in [(Owner::Platform, ""), (WEB, "web.")] {
        let mut log = with_teams();
        let upstream = format!("{prefix}a");
        let base = log.config.revision;
        let changed = log.change(vec![put(Kind::Upstream, &upstream, 2)]);
        sign_up(&mut log, prefix);

        let past = log.past();
        let restored = [put(Kind::Upstream, &upstream, 1)];
        assert_eq!(past.revert(changed).unwrap(), restored);
        assert_eq!(
            past.rollback(owner, base, &[Kind::Consumer]).unwrap(),
            restored
        );
        assert_eq!(
            past.between(owner, base, past.config.revision)
                .unwrap()
                .len(),
            1
        );
        assert_eq!(past.consumers_since(owner), Some(Revision(changed.0 + 10)));
        assert!(reason(past.rollback(owner, base, &[])).contains("--keep consumers"));
        assert!(reason(past.at(owner, base)).contains("the consumers at revision"));
        assert!(past.rollback(PAY, base, &[]).is_ok());

        let first = format!("{prefix}c0");
        for (ops, is_accepted) in [(vec![], true), (vec![consumer(&first, 1)], false)] {
            let condition = BaseCondition {
                base: changed,
                owner,
                ops: &ops,
                keep: &[Kind::Consumer],
            };
            assert_eq!(past.fulfills(&condition), is_accepted);
        }
    }
}

#[test]
fn a_revert_never_undoes_a_dropped_change() {
    let mut log = with_teams();
    let [untouched, updated, deleted] = ["x", "y", "z"]
        .map(|object| log.change(vec![put(Kind::Upstream, object, 1), consumer(object, 1)]));
    let deletion = Op::Delete {
        kind: Kind::Consumer,
        name: name("z"),
    };
    log.change(vec![consumer("y", 2), deletion]);
    sign_up(&mut log, "");

    let past = log.past();
    assert_eq!(past.revert(untouched).unwrap().len(), 2);
    for revision in [updated, deleted] {
        assert!(reason(past.revert(revision)).contains("the history has dropped"));
        assert!(past.changes_of(revision).is_err());
    }
}

#[test]
fn the_objects_of_a_later_team_never_pass_for_the_platforms() {
    let mut log = with_teams();
    for value in 2..FLOOD {
        log.change(vec![put(Kind::Upstream, "pay.b", value)]);
    }
    let before_teams = log.past().at(Owner::Platform, Revision(0)).unwrap();
    assert!(before_teams.upstreams.is_empty());
}

#[test]
fn the_config_before_the_open_change_stays_known() {
    let mut log = with_teams();
    let of_pay = log.change(vec![consumer("pay.c", 1)]);
    let open = Unconfirmed {
        revision: log.change(vec![put(Kind::Upstream, "a", 2)]),
        author: String::new(),
        at_ms: 1,
        within_ms: Some(1),
        guard: None,
    };
    log.history
        .set_unconfirmed(Some(open.clone()), &mut log.touched);
    sign_up(&mut log, "");
    assert!(log.past().at(Owner::Platform, of_pay).is_ok());

    log.history.set_unconfirmed(None, &mut log.touched);
    log.change(vec![consumer("late", 1)]);
    assert!(log.past().at(Owner::Platform, of_pay).is_err());
    assert!(log.history.can_undo(of_pay));

    // The changes before an open change are not spared.
    let revision = log.change(vec![put(Kind::Upstream, "a", 3)]);
    let open = Unconfirmed { revision, ..open };
    log.history.set_unconfirmed(Some(open), &mut log.touched);
    let since = log.past().consumers_since(Owner::Platform);
    log.change(vec![consumer("later", 1)]);
    assert!(log.past().consumers_since(Owner::Platform) > since);
}

#[test]
fn a_team_displaces_only_its_own_audit_records() {
    let config = with_teams().config;
    let mut history = History::default();
    act(&mut history, &config, "pay");
    for _ in 0..EVENTS_MAX {
        act(&mut history, &config, "web");
    }
    assert!(history.events.contains_key(&1) && !history.events.contains_key(&2));
    assert_eq!(history.events.len() as u64, EVENTS_MAX);
}

#[test]
fn a_sink_that_is_down_keeps_its_recent_records() {
    let teams = ["a", "b", "c", "web"].map(|team| put_empty(Kind::Team, team));
    let config = Config::default().with_ops(&teams);
    let mut history = History::default();
    for team in ["a", "b", "c"] {
        for _ in 0..EVENTS_MAX / 3 {
            act(&mut history, &config, team);
        }
    }
    let delivered = history.newest_number();
    history.head.delivered.insert(name("siem"), delivered);
    for _ in 0..EVENTS_MAX / 2 {
        act(&mut history, &config, "web");
    }
    assert!(history.events.contains_key(&(delivered + 1)));
}

/// The reference is the list of all earlier configs. A second node restarts now and then.
#[test]
fn with_gaps_each_answer_is_right_or_an_error_and_a_restart_changes_nothing() {
    let mut random = 1_u64;
    let mut below = |end: u64| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % end
    };
    let mut log = with_teams();
    let mut restarting = with_teams();
    let mut configs = BTreeMap::from([(log.config.revision, log.config.clone())]);
    for value in 2..3_000_u64 {
        let prefix = match below(10) {
            0 => "",
            1 => "pay.",
            _ => "web.",
        };
        let object = format!("{prefix}o{}", below(40));
        let ops = match below(6) {
            0 => vec![put(Kind::Upstream, &object, value)],
            1 => vec![
                put(Kind::Upstream, &object, value),
                consumer(&object, value),
            ],
            2 => vec![Op::Delete {
                kind: Kind::Consumer,
                name: name(&object),
            }],
            _ => vec![consumer(&object, value)],
        };
        restarting.change(ops.clone());
        let revision = log.change(ops);
        configs.insert(revision, log.config.clone());
        if value.is_multiple_of(700) {
            restarting.history = reloaded(&restarting.history);
        }
    }
    assert_eq!(records(&restarting.history), records(&log.history));
    assert_eq!(restarting.history.budgets, log.history.budgets);

    let past = log.past();
    let export = document::Document::export;
    assert!(past.consumers_since(WEB).is_some());
    for (revision, then) in configs.iter().step_by(37) {
        for change in past.changes_of(*revision).unwrap_or_default() {
            assert_eq!(change.after, then.get(change.kind, &change.name));
        }
        for (owner, is_busy) in [(Owner::Platform, false), (PAY, false), (WEB, true)] {
            let Ok(ops) = past.rollback(owner, *revision, &[]) else {
                assert!(is_busy);
                continue;
            };
            let expected = export(then, owner);
            assert_eq!(export(&past.config.with_ops(&ops), owner), expected);
            assert_eq!(export(&past.at(owner, *revision).unwrap(), owner), expected);
        }
    }
}
