use std::time::Duration;

use base::clock::Timestamp;

use super::*;
use crate::{NONE, Record, TARGET_ERROR, TargetResponse, Verdict};

/// Two nodes with requests of two consumers on three routes.
fn sum() -> Sum {
    let mut sum = Sum::default();
    for (node, from_s) in [("node-1", 0), ("node-2", 60)] {
        let mut counts = Counts::new(&["timeout"]);
        for (route, consumer, target, requests) in [
            ("orders", "acme", "a:80", 10),
            ("orders", "shop", "a:80", 4),
            ("search", "shop", "b:80", 8),
            ("", "", "", 1),
        ] {
            let route = if route.is_empty() {
                0
            } else {
                counts.route_id(route)
            };
            let consumer = if consumer.is_empty() {
                0
            } else {
                counts.consumer_id(consumer)
            };
            for number in 0..requests {
                let (status, code) = match number {
                    _ if route == 0 => (404, 0),
                    0 => (500, 0),
                    1 => (504, 1),
                    _ => (200, 0),
                };
                let ended_ms = 1_000 * (from_s + number);
                counts.count(&Record {
                    ended_at: Timestamp::from_millis(ended_ms),
                    duration: Duration::from_micros(4_000),
                    bytes_out: 100,
                    cost: if target == "a:80" { 7 } else { 0 },
                    route,
                    consumer,
                    status,
                    code,
                    ..Record::default()
                });

                if !target.is_empty() {
                    counts.count_attempt(
                        route,
                        "u",
                        target,
                        Some(TargetResponse::new(status, Duration::from_millis(2))),
                    );
                }
            }
        }

        counts.sampled.addresses.add("10.0.0.7", 23);
        counts.sampled.paths.add("/users/{id}", 1);
        sum.add(
            node,
            &counts.summary(Timestamp::range_from_secs(from_s..from_s + 60), Parts::ALL),
        );
    }
    sum
}

fn ask(by: &str, change: impl FnOnce(&mut Query)) -> Result<Answer, QueryError> {
    let mut query = Query::new(by.parse()?);
    change(&mut query);
    let label = |route: &str| (query.by.label() == Some("team") && route != NONE).then_some("shop");
    query.answer(&sum(), |route| label(route).map(|_| "shop"))
}

/// The keys and the number of requests of each row.
fn rows(by: &str, change: impl FnOnce(&mut Query)) -> Vec<(String, u64)> {
    ask(by, change)
        .unwrap()
        .rows
        .iter()
        .map(|row| (row.keys.join(" "), row.requests))
        .collect()
}

fn pairs(expected: &[(&str, u64)]) -> Vec<(String, u64)> {
    expected
        .iter()
        .map(|(keys, requests)| ((*keys).to_owned(), *requests))
        .collect()
}

#[test]
fn each_grouping_has_its_rows() {
    for (by, expected) in [
        ("route", &[("orders", 28), ("search", 16), (NONE, 2)][..]),
        ("label:team", &[("shop", 44), (NONE, 2)]),
        ("consumer", &[("shop", 24), ("acme", 20), (NONE, 2)]),
        (
            "route,consumer",
            &[
                ("orders acme", 20),
                ("search shop", 16),
                ("orders shop", 8),
                ("(none) (none)", 2),
            ],
        ),
        (
            "label:team,consumer",
            &[("shop shop", 24), ("shop acme", 20), ("(none) (none)", 2)],
        ),
        ("target", &[("a:80 u", 28), ("b:80 u", 16)]),
        ("node", &[("node-1", 23), ("node-2", 23)]),
        ("status", &[("200", 32), ("500", 6), ("504", 6), ("404", 2)]),
        ("reason", &[(TARGET_ERROR, 6), ("timeout", 6)]),
        ("address", &[("10.0.0.7", 46)]),
        ("path", &[("/users/{id}", 2)]),
    ] {
        assert_eq!(rows(by, |_| {}), pairs(expected), "{by}");
        assert_eq!(by.parse::<By>().unwrap().to_string(), by);
    }
}

#[test]
fn filters_and_the_number_of_rows_apply() {
    let orders = |query: &mut Query| query.route = Some("orders".into());
    let shop = |query: &mut Query| query.consumer = Some("shop".into());
    assert_eq!(
        rows("consumer", orders),
        pairs(&[("acme", 20), ("shop", 8)])
    );
    assert_eq!(
        rows("code", orders),
        pairs(&[(TARGET_ERROR, 4), ("timeout", 4)])
    );
    assert_eq!(rows("route", shop), pairs(&[("search", 16), ("orders", 8)]));
    assert_eq!(
        rows("status", |query| query.route = Some("unknown".into())),
        []
    );

    let answer = ask("route", |query| query.top = 1).unwrap();
    assert_eq!((answer.rows.len(), answer.more), (1, 2));
    assert!(
        ask("address", orders)
            .unwrap_err()
            .to_string()
            .contains("not counted for each route")
    );
    assert!(ask("status", shop).is_err() && ask("target", shop).is_err());
    assert!("label:".parse::<By>().is_err() && "host".parse::<By>().is_err());
}

#[test]
fn the_total_has_only_the_requests_that_pass_the_filters() {
    let total = |route: Option<&str>, consumer: Option<&str>| {
        let route = route.map(str::to_owned);
        let consumer = consumer.map(str::to_owned);
        let QueryTotal { tally, durations } = Query {
            route,
            consumer,
            ..Query::new(By::Route)
        }
        .total(sum().counts());
        (tally.requests, durations.is_some())
    };
    assert_eq!(total(None, None), (46, true));
    assert_eq!(total(Some("orders"), None), (28, true));
    assert_eq!(total(None, Some("shop")), (24, false));
    assert_eq!(total(Some("orders"), Some("shop")), (8, false));
    assert_eq!(total(Some("unknown"), None), (0, false));
}

#[test]
fn costs_are_added_up_over_nodes() {
    for (by, expected) in [
        ("route", &[196, 0, 0][..]),
        ("label:team", &[196, 0]),
        ("consumer", &[56, 140, 0]),
        ("route,consumer", &[140, 0, 56, 0]),
        ("node", &[98, 98]),
        ("reason", &[28, 28]),
        ("target", &[0, 0]),
    ] {
        let costs: Vec<u64> = ask(by, |_| {})
            .unwrap()
            .rows
            .iter()
            .map(|row| row.cost)
            .collect();
        assert_eq!(costs, expected, "{by}");
    }
    let query = Query {
        consumer: Some("shop".into()),
        ..Query::new(By::Route)
    };
    assert_eq!(query.total(sum().counts()).tally.cost, 56);
}

#[test]
fn rows_have_the_columns_of_their_kind() {
    let first = |by| ask(by, |_| {}).unwrap().rows.remove(0).columns;
    let Columns::Route {
        errors,
        bytes,
        durations,
        busiest,
        client_errors,
    } = first("route")
    else {
        panic!()
    };
    assert_eq!((errors, client_errors, bytes), (8, 0, 2_800));
    assert!((durations.unwrap().p99 / 4_000.0 - 1.0).abs() < 0.044);
    assert_eq!(
        busiest,
        Some(Busiest {
            consumer: "acme".into(),
            requests: 20
        })
    );

    let Columns::Consumer {
        average, last_at, ..
    } = first("consumer")
    else {
        panic!()
    };
    assert_eq!((average.as_micros(), last_at.as_secs()), (4_000, 67));

    let Columns::Part { errors, times, .. } = first("target") else {
        panic!()
    };
    assert_eq!(errors, 8);
    assert!((times.unwrap().p50 / 2_000.0 - 1.0).abs() < 0.044);
}

/// A split whose canary fails, another route on the same address, and a consumer at its limit.
fn split() -> Sum {
    let mut sum = Sum::default();
    for (node, route, consumer, upstream, status, requests) in [
        ("one", "orders", "acme", "stable", 200, 9),
        ("two", "orders", "shop", "canary", 500, 2),
        ("two", "search", "shop", "stable", 404, 3),
        ("one", "orders", "acme", NONE, 429, 5),
    ] {
        let mut counts = Counts::new(&["rate_limited"]);
        let route = counts.route_id(route);
        let consumer = counts.consumer_id(consumer);
        let mut record = Record {
            route,
            consumer,
            upstream: counts.key_id(upstream),
            status,
            ..Record::default()
        };
        if status == 429 {
            record.code = 1;
            record.policy = counts.key_id("plan");
            record.verdict = Verdict::Refused;
        }
        for _ in 0..requests {
            counts.count(&record);
            if upstream != NONE {
                counts.count_attempt(
                    route,
                    upstream,
                    "a:80",
                    Some(TargetResponse::new(status, Duration::from_micros(1))),
                );
            }
        }
        sum.add(
            node,
            &counts.summary(Timestamp::range_from_secs(0..60), Parts::ALL),
        );
    }
    sum
}

#[test]
fn each_part_has_only_its_own_requests() {
    let sum = split();
    for (by, [route, consumer, upstream], expected) in [
        ("upstream", ["orders", "", ""], "stable 9 0 0, canary 2 0 2"),
        ("upstream", ["", "", ""], "stable 12 3 0, canary 2 0 2"),
        (
            "target",
            ["", "", ""],
            "a:80 stable 12 3 0, a:80 canary 2 0 2",
        ),
        ("target", ["search", "", ""], "a:80 stable 3 3 0"),
        ("target", ["", "", "canary"], "a:80 canary 2 0 2"),
        ("route", ["", "", "stable"], "orders 9 0 0, search 3 3 0"),
        ("node", ["orders", "", ""], "one 14 5 0, two 2 0 2"),
        ("node", ["", "shop", ""], "two 5 3 2"),
        ("reason", ["", "shop", ""], "(target) 2"),
        ("reason,policy", ["", "acme", ""], "rate_limited plan 5"),
        ("consumer", ["orders", "", ""], "acme 14 5, shop 2 0"),
    ] {
        let filter = |name: &str| (!name.is_empty()).then(|| name.to_owned());
        let [route, consumer, upstream] = [route, consumer, upstream].map(filter);
        let query = Query {
            route,
            consumer,
            upstream,
            ..Query::new(by.parse().unwrap())
        };
        let rows = query
            .answer(&sum, |_| None)
            .unwrap()
            .rows
            .into_iter()
            .map(|row| {
                let more = match row.columns {
                    Columns::Part {
                        client_errors,
                        errors,
                        ..
                    } => format!(" {client_errors} {errors}"),
                    Columns::Consumer { refused, .. } => format!(" {refused}"),
                    _ => String::new(),
                };
                format!("{} {}{more}", row.keys.join(" "), row.requests)
            });
        assert_eq!(rows.collect::<Vec<_>>().join(", "), expected, "{query:?}");
    }
}
