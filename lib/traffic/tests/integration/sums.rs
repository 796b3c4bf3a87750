//! Sums are exact, in whichever order they are added up.

use std::time::Duration;

use base::clock::Timestamp;
use proptest::{collection::vec, prelude::*, sample::select};
use traffic::{Counts, OTHERS, Parts, Record, Recorder, SUMMARY_ROWS_MAX, Summary, TargetResponse};

const CODES: &[&str] = &["timeout", "exhausted"];

/// A request within 8 minutes, with its minute and the names of its route, consumer and target.
type Request = (u64, Record, [&'static str; 3]);

fn requests() -> impl Strategy<Value = Vec<Request>> {
    let numbers = (0..480_000_u64, 0..100_000_u64, 0..5_000_u64);
    let results = (
        select(&[200_u16, 204, 404, 429, 500, 504][..]),
        0..4_u8,
        select(&[0_u8, 5, 14][..]),
    );
    let names = (
        select(&["", "orders", "search"][..]),
        select(&["", "acme", "shop-app"][..]),
        select(&["", "a:80"][..]),
    );
    let request =
        (numbers, results, names).prop_map(|(numbers, results, (route, consumer, target))| {
            let (ended_ms, duration_us, bytes_out) = numbers;
            let (status, code, grpc_status) = results;
            let cost = bytes_out % 3;
            let record = Record {
                ended_at: Timestamp::from_millis(ended_ms),
                duration: Duration::from_micros(duration_us),
                bytes_out,
                cost,
                status,
                code,
                grpc_status,
                ..Record::default()
            };
            (ended_ms / 60_000, record, [route, consumer, target])
        });
    vec(request, 0..200)
}

fn count(counts: &mut Counts, (_, record, [route, consumer, target]): &Request) {
    let mut record = *record;
    if !route.is_empty() {
        record.route = counts.route_id(route);
    }
    if !consumer.is_empty() {
        record.consumer = counts.consumer_id(consumer);
    }
    if target.is_empty() {
        record.policy = counts.key_id("plan");
    } else {
        record.upstream = counts.key_id("shop");
        counts.count_attempt(
            record.route,
            "shop",
            target,
            Some(TargetResponse::new(record.status, record.duration / 2)),
        );
    }
    counts.count(&record);
}

fn record(recorder: &mut Recorder, (_, record, [route, consumer, target]): &Request) {
    let mut record = *record;
    if !route.is_empty() {
        record.route = recorder.route_id(route);
    }
    if !consumer.is_empty() {
        record.consumer = recorder.consumer_id(consumer);
    }
    if target.is_empty() {
        record.policy = recorder.key_id("plan");
    } else {
        record.upstream = recorder.key_id("shop");
        let response = Some(TargetResponse::new(record.status, record.duration / 2));
        recorder.record_attempt(
            (recorder.epoch(), record.route),
            record.upstream,
            target,
            response,
        );
    }
    recorder.record(recorder.epoch(), record);
}

fn stored(summary: &Summary) -> Summary {
    let read = Summary::decode(&summary.encode(), Parts::ALL).unwrap();
    assert_eq!(read, *summary);
    read
}

/// Returns the summary of all eight minutes.
fn summarize(counts: &Counts) -> Summary {
    counts.summary(Timestamp::range_from_secs(0..480), Parts::ALL)
}

proptest! {
    #[test]
    fn any_order_of_adding_gives_the_same_summary(
        requests in requests(),
        order in Just([0_u64, 1, 2, 3, 4, 5, 6, 7]).prop_shuffle(),
        first in 0..8_usize,
    ) {
        let mut together = Counts::new(CODES);
        for request in &requests {
            count(&mut together, request);
        }
        let minute = |minute: &u64| {
            let mut counts = Counts::new(CODES);
            for request in requests.iter().filter(|(at, ..)| at == minute) {
                count(&mut counts, request);
            }
            let times = Timestamp::range_from_secs(60 * minute..60 * (minute + 1));
            stored(&counts.summary(times, Parts::ALL))
        };
        // Some minutes are added up to a longer summary first.
        let mut sum = Counts::default();
        let mut some = Counts::default();
        for at in &order[..first] {
            some.add(&minute(at));
        }
        for at in &order[first..] {
            sum.add(&minute(at));
        }
        sum.add(&stored(&summarize(&some)));
        prop_assert_eq!(summarize(&sum), summarize(&together));
        prop_assert_eq!(sum.totals().stats.tally.requests, requests.len() as u64);
        let errors = requests
            .iter()
            .filter(|(_, record, _)| record.is_error())
            .count() as u64;
        prop_assert_eq!(sum.totals().stats.tally.errors, errors);
    }

    #[test]
    fn batches_of_several_threads_have_the_same_sum_even_if_some_are_put_back(
        requests in requests(),
        every in 1..50_usize,
        is_put_back in any::<[bool; 7]>(),
    ) {
        let mut together = Counts::new(CODES);
        for request in &requests {
            count(&mut together, request);
        }
        let mut workers = [Recorder::new(CODES), Recorder::new(CODES)];
        let mut sum = Counts::default();
        for (number, part) in requests.chunks(every).enumerate() {
            let worker = &mut workers[number % 2];
            for request in part {
                record(worker, request);
            }
            let batch = worker.take();
            prop_assert!(worker.is_empty());
            if is_put_back[number % is_put_back.len()] {
                worker.put_back(batch);
            } else {
                sum.add_batch(&batch);
            }
        }
        for worker in &mut workers {
            sum.add_batch(&worker.take());
        }
        prop_assert_eq!(summarize(&sum), summarize(&together));
    }
}

#[test]
fn beyond_the_limit_the_quietest_consumers_count_as_others_of_their_route() {
    let mut counts = Counts::default();
    let routes = ["orders", "search"].map(|name| counts.route_id(name));
    for number in 0..SUMMARY_ROWS_MAX {
        let consumer = counts.consumer_id(&format!("consumer-{number}"));
        for route in routes {
            let requests = match number {
                _ if route == routes[0] => 2,
                0..100 => 3,
                _ => 1,
            };
            for _ in 0..requests {
                counts.count(&Record {
                    route,
                    consumer,
                    ..Record::default()
                })
            }
        }
    }

    let mut sum = traffic::Sum::default();
    sum.add(
        "one",
        &stored(&counts.summary(Timestamp::range_from_secs(0..60), Parts::ALL)),
    );
    let query = traffic::Query {
        top: usize::MAX,
        ..traffic::Query::new("route,consumer".parse().unwrap())
    };
    let rows = query.answer(&sum, |_| None).unwrap().rows;

    // 100 consumers of `search`, 19,900 of `orders`, and the others of both.
    assert_eq!(rows.len(), SUMMARY_ROWS_MAX + 2);
    for (route, requests) in [
        ("orders", 2 * SUMMARY_ROWS_MAX),
        ("search", SUMMARY_ROWS_MAX + 200),
    ] {
        let of_route = || rows.iter().filter(|row| row.keys[0] == route);
        assert_eq!(
            of_route().map(|row| row.requests).sum::<u64>(),
            requests as u64
        );
        assert!(of_route().any(|row| row.keys[1] == OTHERS));
        assert_eq!(
            sum.counts().route(route).unwrap().tally.requests,
            requests as u64
        );
    }
}

#[test]
fn ids_of_an_earlier_epoch_count_as_others() {
    let mut recorder = Recorder::new(CODES);
    let mut counts = Counts::default();
    let epoch = recorder.epoch();
    let orders = Record {
        route: recorder.route_id("orders"),
        ..Record::default()
    };
    recorder.record(epoch, orders);
    for number in 0..traffic::ROWS_MAX {
        recorder.consumer_id(&number.to_string());
    }
    counts.add_batch(&recorder.take());

    // There was no room for new names, so all ids have become invalid.
    assert_ne!(recorder.epoch(), epoch);
    let search = Record {
        route: recorder.route_id("search"),
        ..Record::default()
    };
    assert_eq!(search.route, orders.route);

    recorder.record(epoch, orders);
    recorder.record(recorder.epoch(), search);
    counts.add_batch(&recorder.take());
    for route in ["orders", "search", OTHERS] {
        assert_eq!(counts.route(route).unwrap().tally.requests, 1, "{route}");
    }
}

#[test]
fn ten_million_requests_on_three_nodes_have_exact_sums_and_close_quantiles() {
    const IN_A_MINUTE: u64 = 55_556;
    let mut sum = traffic::Sum::default();
    let mut durations = Vec::new();
    let mut errors = 0;
    let mut state = 1_u64;
    for (node, slowdown) in [("one", 1), ("two", 3), ("three", 10)] {
        let mut hour = Counts::default();
        for minute in 0..60 {
            let mut counts = Counts::default();
            let routes = ["orders", "search"].map(|name| counts.route_id(name));
            let consumers = ["acme", "shop-app"].map(|name| counts.consumer_id(name));
            for _ in 0..IN_A_MINUTE {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                let bits = |from: u32, count: u32| (state >> from) % (1 << count);
                let duration_us =
                    slowdown * ((1_024 + bits(54, 10)) << (bits(52, 2) + bits(50, 2)));
                let status = if bits(42, 8) == 0 { 502 } else { 200 };
                let route = routes[usize::from(bits(41, 1) == 0)];
                let consumer = consumers[usize::from(bits(40, 1) == 0)];
                counts.count(&Record {
                    route,
                    consumer,
                    duration: Duration::from_micros(duration_us),
                    status,
                    ..Record::default()
                });
                durations.push(duration_us);
                errors += u64::from(status == 502);
            }

            hour.add(&stored(&counts.summary(
                Timestamp::range_from_secs(60 * minute..60 * (minute + 1)),
                Parts::ALL,
            )));
        }
        sum.add(
            node,
            &stored(&hour.summary(Timestamp::range_from_secs(0..3_600), Parts::ALL)),
        );
    }

    let requests = durations.len();
    for by in ["route", "consumer", "route,consumer", "node", "status"] {
        let rows = traffic::Query::new(by.parse().unwrap())
            .answer(&sum, |_| None)
            .unwrap()
            .rows;
        assert_eq!(
            rows.iter().map(|row| row.requests).sum::<u64>(),
            requests as u64,
            "by {by}"
        );
    }

    let stats = &sum.counts().totals().stats;
    assert_eq!(
        (stats.tally.errors, stats.tally.duration_us),
        (errors, durations.iter().sum())
    );

    let found = traffic::Quantiles::from_durations(&stats.durations).unwrap();
    for (percent, found) in [(50, found.p50), (95, found.p95), (99, found.p99)] {
        let exact = *durations.select_nth_unstable(requests * percent / 100).1 as f64;
        assert!(
            (found / exact - 1.0).abs() <= 0.05,
            "p{percent}: {found} instead of {exact}"
        );
    }
}
