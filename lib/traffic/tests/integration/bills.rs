//! A bill has each request of a consumer once, whatever the number of consumers.

use base::clock::Timestamp;
use traffic::{
    Bill, BillCounts, BillQuery, Counts, NONE, OTHERS, Parts, ROWS_MAX, Record, Recorder,
    SUMMARY_ROWS_MAX, Summary, UNKNOWN, Verdict,
};

/// The parts that version 0.4.0 writes.
const OLD_PARTS: Parts = Parts {
    bill: false,
    ..Parts::ALL
};

/// Counts a request with these names of its consumer, groups and route.
fn count(counts: &mut Counts, [consumer, groups, route]: [&str; 3], record: Record) {
    let record = Record {
        consumer: counts.consumer_id(consumer),
        groups: counts.key_id(groups),
        route: counts.route_id(route),
        ..record
    };
    counts.count(&record);
}

/// Stores the `written` parts of the counts, and reads their bill.
fn stored(counts: &Counts, written: Parts) -> Summary {
    let summary = counts.summary(Timestamp::range_from_secs(0..60), written);
    Summary::decode(&summary.encode(), Parts::BILL).unwrap()
}

fn bill_of(summary: &Summary, query: &BillQuery) -> Bill {
    let mut bill = Bill::default();
    bill.add(summary, query, |_| true);
    bill
}

/// Returns each row as its consumer, groups, route and admitted requests.
fn lines(bill: &Bill) -> Vec<String> {
    let mut lines = Vec::new();
    for row in bill.rows() {
        let names = [row.consumer, row.groups, row.route].join(" ");
        lines.push(format!("{names} {}", row.counts.admitted));
    }
    lines
}

fn example() -> Counts {
    let mut counts = Counts::default();
    for names in [
        ["acme", "free", "orders"],
        ["acme", "paid+eu", "orders"],
        ["acme", "paid+eu", "search"],
        ["globex", NONE, "search"],
        [NONE, NONE, "search"],
    ] {
        count(&mut counts, names, Record::default());
    }
    counts
}

#[test]
fn each_split_of_a_bill_has_the_same_requests() {
    let summary = stored(&example(), Parts::ALL);
    let split = |is_by_group, is_by_route| {
        let query = BillQuery {
            consumer: Some("acme".to_owned()),
            is_by_group,
            is_by_route,
        };
        lines(&bill_of(&summary, &query))
    };
    assert_eq!(split(false, false), ["acme (none) (none) 3"]);
    assert_eq!(
        split(true, false),
        ["acme free (none) 1", "acme paid+eu (none) 2"]
    );
    assert_eq!(
        split(false, true),
        ["acme (none) orders 2", "acme (none) search 1"]
    );
    assert_eq!(split(true, true).len(), 3);
}

#[test]
fn a_bill_has_only_consumers_and_wanted_routes() {
    let mut bill = Bill::default();
    let summary = stored(&example(), Parts::ALL);
    bill.add(&summary, &BillQuery::ALL, |route| route == "search");
    assert_eq!(
        lines(&bill),
        ["acme paid+eu search 1", "globex (none) search 1"]
    );
}

#[test]
fn an_abandoned_request_has_no_other_outcome() {
    let mut counts = Counts::default();
    for verdict in [Verdict::Admitted, Verdict::Refused, Verdict::Failed] {
        for is_abandoned in [false, true] {
            let record = Record {
                verdict,
                is_abandoned,
                ..Record::default()
            };
            count(&mut counts, ["acme", NONE, "orders"], record);
        }
    }
    let expected = BillCounts {
        admitted: 1,
        refused: 1,
        failed: 1,
        abandoned: 3,
    };
    let bill = bill_of(&stored(&counts, Parts::ALL), &BillQuery::ALL);
    assert_eq!(bill.rows()[0].counts, expected);
}

#[test]
fn a_long_combination_of_groups_is_stored() {
    let groups = ["group"; 200].join("+");
    let mut counts = Counts::default();
    count(&mut counts, ["acme", &groups, "orders"], Record::default());
    let bill = bill_of(&stored(&counts, Parts::ALL), &BillQuery::ALL);
    assert_eq!(bill.rows()[0].groups, groups);
}

#[test]
fn no_consumer_of_a_bill_counts_as_others() {
    let consumers = ROWS_MAX + 5_000;
    let mut recorder = Recorder::new(&[]);
    let mut counts = Counts::default();
    for number in 0..consumers {
        let record = Record {
            route: recorder.route_id("orders"),
            consumer: recorder.consumer_id(&format!("c-{number}")),
            groups: recorder.key_id("paid"),
            ..Record::default()
        };
        recorder.record(recorder.epoch(), record);
        if recorder.is_full() {
            let batch = recorder.take();
            if number < consumers / 2 {
                recorder.put_back(batch);
            } else {
                counts.add_batch(&batch);
            }
        }
    }
    counts.add_batch(&recorder.take());

    let minute = stored(&counts, Parts::ALL);
    let mut hour = Counts::default();
    hour.add(&minute);
    hour.add(&minute);
    let bill = bill_of(&stored(&hour, Parts::BILL), &BillQuery::ALL);
    let rows = bill.rows();
    assert_eq!(rows.len(), consumers);
    for row in rows {
        assert_eq!([row.groups, row.route], ["paid", "orders"]);
        assert_eq!(row.counts.admitted, 2, "{}", row.consumer);
    }
}

#[test]
fn requests_of_earlier_releases_have_unknown_groups() {
    let mut sum = Counts::default();
    sum.add(&stored(&example(), OLD_PARTS));
    sum.add(&stored(&example(), Parts::ALL));
    let bill = bill_of(&stored(&sum, Parts::ALL), &BillQuery::ALL);
    assert_eq!(
        lines(&bill)[..3],
        [
            "acme (unknown) orders 2",
            "acme (unknown) search 1",
            "acme free orders 1"
        ]
    );
}

#[test]
fn the_bill_of_one_consumer_has_what_an_earlier_release_could_not_assign() {
    let mut counts = Counts::default();
    for number in 0..=SUMMARY_ROWS_MAX {
        let consumer = format!("c-{number}");
        count(&mut counts, [&consumer, NONE, "orders"], Record::default());
    }
    let query = BillQuery {
        consumer: Some("c-0".to_owned()),
        ..BillQuery::ALL
    };
    assert_eq!(
        lines(&bill_of(&stored(&counts, OLD_PARTS), &query)),
        [OTHERS, "c-0"].map(|consumer| format!("{consumer} {UNKNOWN} orders 1"))
    );
}
