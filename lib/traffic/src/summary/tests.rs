use std::{collections::BTreeMap, time::Duration};

use base::clock::Timestamp;
use proptest::prelude::*;

use super::*;
use crate::{By, Counts, Query, Record, Sum, TargetResponse};

fn counts() -> Counts {
    let mut counts = Counts::new(&["timeout"]);
    let route = counts.route_id("orders");
    let consumer = counts.consumer_id("acme");
    let upstream = counts.key_id("shop");
    for number in 0..100_u64 {
        counts.count(&Record {
            ended_at: Timestamp::from_millis(1_000 * number),
            duration: Duration::from_micros(100 * number),
            bytes_in: number,
            route,
            upstream,
            consumer: if number % 3 == 0 { 0 } else { consumer },
            status: if number % 7 == 0 { 504 } else { 200 },
            code: u8::from(number % 7 == 0),
            ..Record::default()
        });
        counts.count_attempt(
            route,
            "shop",
            "a:80",
            (number % 7 != 0)
                .then_some(TargetResponse::new(200, Duration::from_micros(50 * number))),
        );
    }

    counts.sampled.addresses.add("10.0.0.7", 100);
    counts.sampled.paths.add("/users/{id}", 3);
    counts.install(42, Timestamp::from_secs(30));
    counts
}

/// Uses a summary in all ways. It may have any content, but must not panic.
fn use_summary(summary: &Summary) {
    let mut sum = Sum::default();
    for _ in 0..2 {
        sum.add("one", summary);
    }
    for by in [
        By::Route,
        By::RouteConsumer,
        By::Upstream,
        By::Target,
        By::Node,
        By::Status,
        By::ReasonPolicy,
        By::Path,
    ] {
        Query::new(by).answer(&sum, |_| None).unwrap();
    }

    let _ = crate::compare_stored(
        (&counts(), Duration::from_secs(60)),
        (sum.counts(), Duration::from_secs(60)),
        &[],
    );
    crate::History::default().restore(std::slice::from_ref(summary), Timestamp::from_secs(60));
    let again = sum.counts().summary(
        Timestamp::range_from_secs(summary.from_s..summary.to_s),
        Parts::ALL,
    );
    Summary::decode(&again.encode(), Parts::ALL).unwrap();
}

#[test]
fn a_sum_for_one_consumer_has_only_its_rows_and_gives_the_same_answers() {
    let period = || Timestamp::range_from_secs(0..100);
    let all = counts().summary(period(), Parts::ALL);
    let mut counts = Counts::default();
    counts.add_for_consumers(&all, |consumer| consumer == "acme");
    let selected = counts.summary(period(), Parts::ALL);

    let rows = |summary: &Summary, by: By, consumer: Option<&str>| {
        let mut sum = Sum::default();
        sum.add("one", summary);
        let query = Query {
            consumer: consumer.map(str::to_owned),
            ..Query::new(by)
        };
        query.answer(&sum, |_| None).unwrap().rows
    };
    for by in [By::Consumer, By::ReasonPolicy] {
        let expected = rows(&all, by.clone(), Some("acme"));
        assert_ne!(rows(&all, by.clone(), None), expected);
        assert_eq!(rows(&selected, by, None), expected);
    }
}

/// Returns a request of each of many consumers on two routes. A third of them fail.
fn many_consumers() -> Counts {
    let mut counts = Counts::new(&["timeout"]);
    for number in 0..=pages::UNPAGED_CONSUMERS_MAX as u64 {
        for route in ["orders", "search"] {
            let record = Record {
                ended_at: Timestamp::from_secs(number % 60),
                bytes_in: number,
                route: counts.route_id(route),
                consumer: counts.consumer_id(&format!("c{number:04}")),
                status: if number.is_multiple_of(3) { 504 } else { 200 },
                code: u8::from(number.is_multiple_of(3)),
                ..Record::default()
            };
            counts.count(&record);
        }
    }
    counts
}

#[test]
fn a_selection_of_consumers_has_exactly_their_rows() {
    let period = || Timestamp::range_from_secs(0..60);
    let counts = many_consumers();
    let all = counts.summary(period(), Parts::ALL);
    let encoded = all.encode_with_pages();
    assert_eq!(Summary::decode(&encoded, Parts::ALL).unwrap(), all);

    for names in ["c0000", "c0510,c0511,c0512,c0513", "a,c2046,c2048,z", ""] {
        let consumers: BTreeSet<String> = names.split(',').map(str::to_owned).collect();
        let mut expected = Counts::default();
        expected.add_for_consumers(&all, |name| consumers.contains(name));
        let expected = expected.summary(period(), Parts::ALL).callers;

        let selection = Selection {
            parts: Parts::ALL,
            consumers: Some(&consumers),
        };
        let decoded = Summary::decode(&encoded, selection).unwrap();
        assert_eq!(decoded.callers, expected, "{names}");
        assert_eq!(
            counts.summary_of(period(), selection).callers,
            expected,
            "{names}"
        );
    }
}

#[test]
fn one_consumer_is_read_from_one_page() {
    let all = many_consumers().summary(Timestamp::range_from_secs(0..60), Parts::ALL);
    let mut envelope = Envelope::decode(&all.encode_with_pages()[..]).unwrap();
    envelope.callers = Some(Packed::default());
    for page in envelope.pages.iter_mut().skip(1) {
        page.callers = None;
    }

    let encoded = envelope.encode_to_vec();
    let rows_of = |number: usize| {
        let consumers = BTreeSet::from([format!("c{number:04}")]);
        let selection = Selection {
            parts: Parts::ALL,
            consumers: Some(&consumers),
        };
        Summary::decode(&encoded, selection).map(|summary| summary.callers.unwrap().positions.len())
    };
    assert_eq!(rows_of(pages::PAGE_CONSUMERS - 1), Ok(2));
    assert_eq!(
        rows_of(pages::PAGE_CONSUMERS),
        Err(InvalidSummary::Damaged("consumers"))
    );
}

#[test]
fn a_summary_with_few_consumers_has_no_pages() {
    let summary = counts().summary(Timestamp::range_from_secs(0..60), Parts::ALL);
    assert_eq!(summary.encode_with_pages(), summary.encode());
}

proptest! {
    #[test]
    fn callers_are_in_the_order_of_their_names(
        requests in proptest::collection::vec(("[a-c]{1,2}", "[a-c]{1,2}"), 0..30),
    ) {
        let mut counts = Counts::default();
        counts.consumer_id("b-idle");
        let mut expected = BTreeMap::<(&str, &str), u64>::new();
        for (route, consumer) in &requests {
            let record = Record {
                route: counts.route_id(route),
                consumer: counts.consumer_id(consumer),
                status: 200,
                ..Record::default()
            };
            counts.count(&record);
            *expected.entry((route.as_str(), consumer.as_str())).or_default() += 1;
        }

        let summary = counts.summary(Timestamp::range_from_secs(0..60), Parts::ALL);
        let callers = summary.callers.unwrap();
        let routes: Vec<&str> = callers.routes.iter().collect();
        let consumers: Vec<&str> = callers.consumers.iter().collect();
        let mut rows = Vec::new();
        for (route, consumer, stats) in callers.rows(60) {
            rows.push(((routes[route], consumers[consumer]), stats.tally.requests));
        }
        prop_assert_eq!(rows, Vec::from_iter(expected));
        prop_assert!(consumers.is_sorted() && !consumers.contains(&"b-idle"));
    }

    #[test]
    fn any_bytes_are_decoded_or_rejected(bytes: Vec<u8>) {
        if let Ok(summary) = Summary::decode(&bytes, Parts::ALL) {
            use_summary(&summary);
        }
    }

    #[test]
    fn damaged_parts_are_usable_or_rejected(
        part in 0..6_usize,
        at: usize,
        xor in 1..=u8::MAX,
        keep: usize,
    ) {
        fn damage<M: Message + Default>(
            message: &M,
            at: usize,
            xor: u8,
            keep: usize,
        ) -> Option<Packed> {
            let mut bytes = message.encode_to_vec();
            let length = bytes.len();
            bytes[at % length] ^= xor;
            if keep.is_multiple_of(4) {
                bytes.truncate(keep % length);
            }
            let compressed = zstd::bulk::compress(&bytes, COMPRESSION_LEVEL).unwrap();
            Some(Packed {
                size: u32::try_from(bytes.len()).unwrap(),
                compressed,
            })
        }
        let summary = counts().summary(Timestamp::range_from_secs(0..120), Parts::ALL);
        let mut envelope = Envelope::decode(&summary.encode()[..]).unwrap();
        match part {
            0 => envelope.totals = damage(&summary.totals, at, xor, keep),
            1 => envelope.routes = damage(summary.routes.as_ref().unwrap(), at, xor, keep),
            2 => envelope.callers = damage(summary.callers.as_ref().unwrap(), at, xor, keep),
            3 => envelope.sampled = damage(summary.sampled.as_ref().unwrap(), at, xor, keep),
            4 => envelope.bill = damage(summary.bill.as_ref().unwrap(), at, xor, keep),
            _ => envelope.targets = damage(summary.targets.as_ref().unwrap(), at, xor, keep),
        }
        if let Ok(summary) = Summary::decode(&envelope.encode_to_vec(), Parts::ALL) {
            use_summary(&summary);
        }
    }
}

#[test]
fn only_the_chosen_parts_are_read() {
    let mut envelope = Envelope::decode(
        &counts()
            .summary(Timestamp::range_from_secs(0..120), Parts::ALL)
            .encode()[..],
    )
    .unwrap();
    envelope.callers = Some(Packed {
        size: 1,
        compressed: vec![7],
    });

    let bytes = envelope.encode_to_vec();
    let routes = Parts {
        routes: true,
        ..Parts::default()
    };
    let summary = Summary::decode(&bytes, routes).unwrap();
    assert!(summary.routes.is_some() && summary.targets.is_none());
    assert_eq!(
        Summary::decode(&bytes, Parts::ALL),
        Err(InvalidSummary::Damaged("consumers"))
    );
}

#[test]
fn a_newer_format_and_a_part_that_is_too_large_are_rejected() {
    let mut envelope = Envelope::decode(
        &counts()
            .summary(Timestamp::range_from_secs(0..120), Parts::ALL)
            .encode()[..],
    )
    .unwrap();
    envelope.format = 2;
    let refused = Summary::decode(&envelope.encode_to_vec(), Parts::ALL);
    assert_eq!(refused, Err(InvalidSummary::Newer(2)));

    envelope.format = 1;
    let zeros = vec![0; PART_BYTES_MAX + 1];
    let compressed = zstd::bulk::compress(&zeros, COMPRESSION_LEVEL).unwrap();
    for size in [zeros.len(), 1_000] {
        let size = u32::try_from(size).unwrap();
        envelope.routes = Some(Packed {
            size,
            compressed: compressed.clone(),
        });
        let refused = Summary::decode(&envelope.encode_to_vec(), Parts::ALL);
        assert_eq!(refused, Err(InvalidSummary::Damaged("routes")));
    }
}

#[test]
fn long_names_and_large_summaries_are_rejected() {
    let mut long = counts();
    long.count_attempt(0, "shop", &"a".repeat(513), None);
    let refused = Summary::decode(
        &long
            .summary(Timestamp::range_from_secs(0..60), Parts::ALL)
            .encode(),
        Parts::ALL,
    );
    assert_eq!(refused, Err(InvalidSummary::Damaged("targets")));
    let mut envelope = Envelope::decode(
        &counts()
            .summary(Timestamp::range_from_secs(0..60), Parts::ALL)
            .encode()[..],
    )
    .unwrap();
    for part in [&mut envelope.routes, &mut envelope.targets] {
        part.as_mut().unwrap().size = u32::try_from(PART_BYTES_MAX).unwrap();
    }
    assert_eq!(
        Summary::decode(&envelope.encode_to_vec(), Parts::ALL),
        Err(InvalidSummary::Damaged("size"))
    );
}

/// Version 0.4.0 reads format 1, and skips the field of the bill.
#[test]
fn a_summary_with_a_bill_has_all_that_version_0_4_0_reads() {
    let encode = |parts| {
        let summary = counts().summary(Timestamp::range_from_secs(0..120), parts);
        summary.encode()
    };
    let mut envelope = Envelope::decode(&encode(Parts::ALL)[..]).unwrap();
    assert!(envelope.format == 1 && envelope.bill.take().is_some());

    let without_bill = Parts {
        bill: false,
        ..Parts::ALL
    };
    assert_eq!(envelope.encode_to_vec(), encode(without_bill));
}

#[test]
fn a_bill_that_is_too_large_makes_each_sum_with_it_incomplete() {
    let period = || Timestamp::range_from_secs(0..60);
    let encoded = counts().summary(period(), Parts::ALL).encode();
    let mut envelope = Envelope::decode(&encoded[..]).unwrap();
    envelope.bill.as_mut().unwrap().size = u32::MAX;

    let mut hour = Counts::default();
    hour.add(&Summary::decode(&encoded, Parts::ALL).unwrap());
    assert!(!hour.bill.is_incomplete);
    hour.add(&Summary::decode(&envelope.encode_to_vec(), Parts::ALL).unwrap());

    let stored = hour.summary(period(), Parts::BILL).encode();
    let mut day = Counts::default();
    day.add(&Summary::decode(&stored, Parts::BILL).unwrap());
    assert!(day.bill.is_incomplete);
    assert_eq!(day.totals().stats.tally.requests, 200);
}
