//! The limits in bytes, and the records that they spare.

use model::team::TEAMS_MAX;

use super::{owners::with_teams, *};

/// Adds an event of this role with a message of this size.
fn add_event(history: &mut History, level: u32, role: Role, message_bytes: usize) {
    let action = Action {
        role: Some(role),
        ..Action::of_cluster("POST", "x".repeat(message_bytes))
    };
    let applied = Applied {
        at_ms: 1,
        level,
        author: "ana",
        action: Some(&action),
    };
    let config = Config::default();
    history.add_event(&applied, (Vec::new(), 0), None, &config, &mut Vec::new());
}

/// Adds an event of 1 MiB, and returns the number of such events.
fn add_large_event(history: &mut History, level: u32) -> usize {
    add_event(history, level, Role::Operator, 1 << 20);
    let is_large = |event: &&Arc<Event>| event.action.role == Some(Role::Operator);
    history.events().filter(is_large).count()
}

#[test]
fn large_events_exceed_their_limit_only_while_they_are_recent_and_a_sink_lacks_them() {
    let mut history = History::default();
    for count in 1..=40 {
        assert_eq!(add_large_event(&mut history, BASE_LEVEL), count.min(32));
    }
    history.head.delivered.insert(name("siem"), 9);
    assert_eq!(add_large_event(&mut history, BASE_LEVEL), 32);
    assert_eq!(add_large_event(&mut history, BASE_LEVEL), 33);

    for _ in 0..CHANGES_MAX {
        add_event(&mut history, BASE_LEVEL, Role::Viewer, 0);
    }
    assert_eq!(add_large_event(&mut history, BASE_LEVEL), 32);
}

#[test]
fn for_early_entries_the_latest_events_stay_at_any_size() {
    let mut history = History::default();
    for count in 1..=34 {
        assert_eq!(
            add_large_event(&mut history, early_entries::LEVEL_MAX),
            count
        );
    }
}

#[test]
fn for_early_entries_too_many_bytes_drop_all_changes_but_the_newest() {
    let mut log = Log {
        level: early_entries::LEVEL_MAX,
        ..Log::default()
    };
    let first = log.change(vec![put(Kind::Upstream, "a", 1)]);
    // This is cheaper than large objects.
    log.history.bytes += 2 * OLD_BYTES_MAX;
    let second = log.change(vec![put(Kind::Upstream, "a", 2)]);
    assert!(!log.history.can_undo(first) && log.history.can_undo(second));
    assert_eq!(log.history.old.len(), 1);
}

#[test]
fn too_many_bytes_drop_all_revisions_of_controllers_but_the_newest() {
    for level in [early_entries::LEVEL_MAX, BASE_LEVEL] {
        let mut log = Log {
            level,
            ..Log::default()
        };
        let first = log.generate(1);
        let bytes = log.history.bytes();
        let event_bytes = event_size(log.history.event_of(first).unwrap());
        assert_eq!(
            bytes,
            event_bytes + old_version_size(&name("k8s.prod.a"), None)
        );

        log.history.by_controllers.add(first, OLD_BYTES_MAX);
        log.history.drop_controller_revisions(&mut log.touched);
        assert!(log.history.has_diff(first));

        let second = log.generate(2);
        assert!(!log.history.has_diff(first) && log.history.event_of(first).is_none());
        log.generate(3);
        assert!(log.history.has_diff(second));
    }
}

#[test]
fn deleted_teams_are_forgotten_before_their_lists_outgrow_a_record() {
    for (level, deleted, expected) in [
        (early_entries::LEVEL_MAX, 1, [1, 3]),
        (BASE_LEVEL, TEAMS_MAX - 1, [TEAMS_MAX, TEAMS_MAX + 1]),
        (BASE_LEVEL, TEAMS_MAX, [1, 2]),
    ] {
        let mut log = Log {
            level,
            ..with_teams()
        };
        let history = &mut log.history;
        let deleted_teams = (0..deleted).map(|number| format!("t{number}"));
        for team in deleted_teams.chain(["pay".to_owned()]) {
            history.head.teams_since.insert(name(&team), Revision(1));
            history.consumers_since.insert(team, Revision(1));
        }
        history.consumers_since.insert(String::new(), Revision(1));

        log.change(vec![put(Kind::Upstream, "a", 2)]);
        let history = &log.history;
        let counts = [
            history.head.teams_since.len(),
            history.consumers_since.len(),
        ];
        assert_eq!(counts, expected);
    }
}
