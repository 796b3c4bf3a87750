use super::{Action, Condition, History, Operation, Outcome, Value, Values, judge};

fn operation(times: (u64, u64), action: Action, outcome: Outcome) -> Operation {
    let (called_us, returned_us) = times;
    // A client performs one operation at a time, so each operation gets a client of its own.
    let client = u32::try_from(called_us).unwrap();
    Operation {
        client,
        node: "node1".into(),
        called_us,
        returned_us,
        action,
        outcome,
    }
}

fn write_if(
    times: (u64, u64),
    values: &[(&str, Value)],
    only_if: Condition,
    outcome: Outcome,
) -> Operation {
    let values = values
        .iter()
        .map(|(route, value)| ((*route).to_owned(), *value))
        .collect();
    operation(times, Action::Write { values, only_if }, outcome)
}

fn put(times: (u64, u64), value: u64, outcome: Outcome) -> Operation {
    write_if(times, &[("a", Some(value))], Condition::Always, outcome)
}

fn delete(times: (u64, u64), outcome: Outcome) -> Operation {
    write_if(times, &[("a", None)], Condition::Always, outcome)
}

fn read(times: (u64, u64), value: Value) -> Operation {
    operation(
        times,
        Action::Read("a".into()),
        Outcome::Returned(Values::from([("a".into(), value)]), None),
    )
}

fn read_all(times: (u64, u64), revision: u64, values: &[(&str, u64)]) -> Operation {
    let values = values
        .iter()
        .map(|(route, value)| ((*route).to_owned(), Some(*value)))
        .collect();
    operation(
        times,
        Action::ReadAll,
        Outcome::Returned(values, Some(revision)),
    )
}

fn unknown() -> Outcome {
    Outcome::Unknown("no answer".into())
}

fn problems(operations: Vec<Operation>) -> Vec<String> {
    judge(&History { operations })
        .into_iter()
        .map(|violation| violation.0)
        .collect()
}

#[test]
fn consistent_histories_have_no_violations() {
    let both = [("a", Some(8)), ("b", Some(9))];
    assert_eq!(
        problems(vec![
            read((0, 1), None),
            put((0, 10), 1, Outcome::Committed(1)),
            put((5, 20), 2, Outcome::Committed(2)),
            read((15, 30), Some(2)),
            // The write is committed late: reads may return either value for a while.
            put((40, 50), 3, unknown()),
            read((60, 70), Some(2)),
            read((80, 90), Some(3)),
            write_if(
                (100, 110),
                &[("a", Some(4))],
                Condition::Is(Some(2)),
                Outcome::ConditionFailed
            ),
            write_if(
                (120, 130),
                &[("a", Some(5))],
                Condition::Is(Some(3)),
                Outcome::Committed(4)
            ),
            delete((140, 150), Outcome::Committed(5)),
            delete((160, 170), Outcome::NotFound),
            put((180, 190), 6, Outcome::Rejected("no quorum".into())),
            write_if((200, 210), &both, Condition::Base(5), Outcome::Committed(6)),
            write_if(
                (220, 230),
                &both,
                Condition::Base(5),
                Outcome::ConditionFailed
            ),
            read_all((240, 250), 6, &[("a", 8), ("b", 9)]),
            // A new key is no conflict.
            write_if((260, 270), &[], Condition::Always, Outcome::Committed(7)),
            write_if(
                (280, 290),
                &[("a", Some(10))],
                Condition::Base(6),
                Outcome::Committed(8)
            ),
        ]),
        Vec::<String>::new()
    );
}

#[test]
fn inconsistent_histories_have_violations() {
    let first = || put((0, 10), 1, Outcome::Committed(1));
    let both = || {
        write_if(
            (20, 30),
            &[("a", Some(2)), ("b", Some(3))],
            Condition::Always,
            Outcome::Committed(2),
        )
    };
    for (what, operations) in [
        (
            "a stale read",
            vec![
                first(),
                put((20, 30), 2, Outcome::Committed(2)),
                read((40, 50), Some(1)),
            ],
        ),
        ("a lost write", vec![first(), read((20, 30), None)]),
        (
            "a value from nowhere",
            vec![first(), read((20, 30), Some(7))],
        ),
        (
            "a refused write that happened",
            vec![
                first(),
                put((20, 30), 2, Outcome::Rejected("x".into())),
                read((40, 50), Some(2)),
            ],
        ),
        (
            "two reads in two orders",
            vec![
                put((0, 100), 1, Outcome::Committed(1)),
                put((0, 100), 2, Outcome::Committed(2)),
                read((10, 20), Some(1)),
                read((30, 40), Some(2)),
                read((50, 60), Some(1)),
            ],
        ),
        (
            "a condition that did not hold",
            vec![
                first(),
                write_if(
                    (20, 30),
                    &[("a", Some(2))],
                    Condition::Is(None),
                    Outcome::Committed(2),
                ),
            ],
        ),
        (
            "a condition that held",
            vec![
                first(),
                write_if(
                    (20, 30),
                    &[("a", Some(2))],
                    Condition::Is(Some(1)),
                    Outcome::ConditionFailed,
                ),
            ],
        ),
        (
            "a delete that does not find an existing route",
            vec![first(), delete((20, 30), Outcome::NotFound)],
        ),
        (
            "one revision twice",
            vec![
                first(),
                write_if(
                    (20, 30),
                    &[("b", Some(2))],
                    Condition::Always,
                    Outcome::Committed(1),
                ),
            ],
        ),
        (
            "revisions against time",
            vec![
                put((0, 10), 1, Outcome::Committed(2)),
                write_if(
                    (20, 30),
                    &[("b", Some(2))],
                    Condition::Always,
                    Outcome::Committed(1),
                ),
            ],
        ),
        (
            "a revision without a write",
            vec![first(), put((20, 30), 2, Outcome::Committed(3))],
        ),
        (
            "a base that was not the last",
            vec![
                first(),
                put((20, 30), 2, Outcome::Committed(2)),
                write_if(
                    (40, 50),
                    &[("b", Some(3))],
                    Condition::Base(1),
                    Outcome::Committed(3),
                ),
            ],
        ),
        (
            "a base that was the last",
            vec![
                first(),
                write_if(
                    (20, 30),
                    &[("b", Some(3))],
                    Condition::Base(1),
                    Outcome::ConditionFailed,
                ),
            ],
        ),
        (
            "half of a transaction",
            vec![first(), both(), read_all((20, 50), 2, &[("a", 2)])],
        ),
        (
            "a stale read of all",
            vec![first(), both(), read_all((40, 50), 1, &[("a", 1)])],
        ),
        (
            "a read of all routes that does not match its revision",
            vec![
                first(),
                both(),
                read_all((20, 50), 2, &[("a", 1), ("b", 3)]),
            ],
        ),
        (
            "an unexpected response",
            vec![put((0, 10), 1, Outcome::Unexpected("418".into()))],
        ),
    ] {
        assert!(!problems(operations).is_empty(), "{what} is not found");
    }
}

#[test]
fn the_first_inconsistent_response_is_named() {
    let mut operations: Vec<Operation> = (1..50)
        .map(|n| put((n * 100, n * 100 + 10), n, Outcome::Committed(n)))
        .collect();
    operations.push(read((2_050, 2_060), Some(19)));
    operations.sort_by_key(|operation| operation.called_us);
    let problems = problems(operations);
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(
        problems[0].contains("2.050 ms") && problems[0].contains("Read"),
        "{problems:?}"
    );
}

#[test]
fn a_history_is_read_back_from_its_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("some/where/history");
    let history = History {
        operations: vec![put((0, 1), 1, unknown()), read_all((2, 3), 1, &[("a", 1)])],
    };
    history.save(&path).unwrap();
    assert_eq!(History::read(&path).unwrap(), history);
    std::fs::write(&path, "{}\n").unwrap();
    assert!(
        History::read(&path)
            .unwrap_err()
            .to_string()
            .contains("history:1")
    );
}
