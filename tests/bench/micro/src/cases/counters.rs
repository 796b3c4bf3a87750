//! Counting requests for `gwctl traffic`, the size of summaries, and the time to query them.

use std::time::Duration;

use base::clock::Timestamp;
use phalanx_tests::rng::Rng;
use traffic::{By, Counts, Parts, Query, Record, Sum, Summary, TargetResponse};

use crate::harness::{Bench, print_bytes, print_time, resident_bytes, time_fastest};

/// The shape of the traffic on one node.
struct Load {
    requests_per_s: u64,
    routes: u64,
    consumers: u64,
    /// The number of consumers of each route.
    callers: u64,
}

/// Returns a random number below `end`. Low numbers are more frequent.
fn skewed(rng: &mut Rng, end: u64) -> u64 {
    rng.below(end).min(rng.below(end))
}

fn record(number: u64, load: &Load, ids: &[Vec<u32>; 2], rng: &mut Rng) -> Record {
    let route = skewed(rng, load.routes);
    let consumer = (route * 7 + skewed(rng, load.callers) * 13) % load.consumers;
    // Approximately log-normal, with a median of 4 ms.
    let spread = (0..6).map(|_| rng.below(1_000)).sum::<u64>() as f64 / 1_000.0 - 3.0;
    #[allow(clippy::cast_possible_truncation, reason = "the duration is short")]
    let duration_us = (4_000.0 * (1.4 * spread).exp()) as u64;
    let id =
        |kind: usize, at: u64| ids[kind][usize::try_from(at).unwrap_or_default() % ids[kind].len()];
    Record {
        ended_at: Timestamp::from_millis(number * 1_000 / load.requests_per_s),
        duration: Duration::from_micros(duration_us),
        bytes_in: rng.below(300),
        bytes_out: 500 + rng.below(20_000),
        route: id(0, route),
        consumer: id(1, consumer),
        status: if rng.below(200) == 0 { 404 } else { 200 },
        ..Record::default()
    }
}

/// Counts one minute of requests. Also returns the time per request.
fn count_minute(load: &Load, minute: u64) -> (Counts, Duration) {
    let mut counts = Counts::new(&["timeout"]);
    let ids = [
        (0..load.routes)
            .map(|n| counts.route_id(&format!("team-{}-service-{n}", n % 17)))
            .collect(),
        (0..load.consumers)
            .map(|n| counts.consumer_id(&format!("customer-{n}")))
            .collect(),
    ];
    let targets: Vec<String> = (0..2 * load.routes)
        .map(|n| format!("10.0.{}.{}:8080", n / 250, n % 250))
        .collect();
    let first = minute * 60 * load.requests_per_s;
    let mut rng = Rng::new(1, minute);
    let records: Vec<Record> = (first..first + 60 * load.requests_per_s)
        .map(|number| record(number, load, &ids, &mut rng))
        .collect();
    let (time, ()) = time_fastest(1, || {
        for record in &records {
            counts.count(record);
            let target = &targets[(record.route as usize * 2
                + usize::from(record.bytes_in % 2 == 0))
                % targets.len()];
            counts.count_attempt(
                record.route,
                "services",
                target,
                Some(TargetResponse::new(200, record.duration * 9 / 10)),
            );
        }
    });
    (counts, time.div_f64(records.len() as f64))
}

pub(super) fn run(bench: &Bench) {
    let tiny = || Load {
        requests_per_s: 20,
        routes: 10,
        consumers: 10,
        callers: 2,
    };
    let typical = Load {
        requests_per_s: 5_000,
        routes: 400,
        consumers: 500,
        callers: 5,
    };
    let large = Load {
        requests_per_s: 20_000,
        routes: 10_000,
        consumers: 5_000,
        callers: 4,
    };
    measure_minute(&bench.size(large, tiny()));
    let typical = bench.size(typical, tiny());
    measure_minute(&typical);

    let mut hour = Counts::default();
    let mut stored = Vec::new();
    for minute in 0..bench.size(60, 2) {
        let (counts, _) = count_minute(&typical, minute);
        let summary = counts
            .summary(
                Timestamp::range_from_secs(60 * minute..60 * (minute + 1)),
                Parts::ALL,
            )
            .encode();
        hour.add(&Summary::decode(&summary, Parts::ALL).expect("it was just encoded"));
        stored.push(summary);
    }

    print_bytes(
        "summary of an hour",
        hour.summary(Timestamp::range_from_secs(0..3_600), Parts::ALL)
            .encode()
            .len(),
    );
    for by in [By::Route, By::RouteConsumer, By::Target, By::Status] {
        let query = Query::new(by);
        bench.measure(
            &format!("query {} minutes by {}", stored.len(), query.by),
            || {
                let mut sum = Sum::default();
                for summary in &stored {
                    sum.add(
                        "one",
                        &Summary::decode(summary, query.parts()).expect("it was just encoded"),
                    );
                }
                query
                    .answer(&sum, |_| None)
                    .expect("the query is possible")
                    .rows
                    .len()
            },
        );
    }
}

/// Prints the time, the memory and the size of the summary for one minute of traffic.
fn measure_minute(load: &Load) {
    println!(
        "{} routes, {} requests per second",
        load.routes, load.requests_per_s
    );

    let before = resident_bytes();
    let (counts, time) = count_minute(load, 0);
    print_time("count a request", time);
    print_bytes(
        "more memory after a minute",
        resident_bytes().saturating_sub(before),
    );
    for (name, parts) in [
        ("summary of a minute", Parts::ALL),
        (
            "its routes",
            Parts {
                routes: true,
                ..Parts::default()
            },
        ),
        (
            "its consumers",
            Parts {
                consumers: true,
                ..Parts::default()
            },
        ),
        (
            "its targets",
            Parts {
                targets: true,
                ..Parts::default()
            },
        ),
    ] {
        print_bytes(
            name,
            counts
                .summary(Timestamp::range_from_secs(0..60), parts)
                .encode()
                .len(),
        );
    }
}
