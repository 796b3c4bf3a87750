use std::net::Ipv4Addr;

use base::clock::Timestamp;
use gateway_proxy::Reason;
use traffic::{Fault, History, Record, Recorder};

use super::*;

const NOW_S: u64 = 3_000;
const BALANCER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));

/// The traffic of the route `shop` with the policy `limit`, in the last two minutes.
struct Load {
    /// When the policy refuses requests.
    refusing_s: Range<u64>,
    /// The admitted requests of each slice.
    admitted: u8,
    /// The refused requests of each slice in `refusing_s`.
    refused: u8,
    reason: &'static str,
    status: u16,
    /// True if all requests come from [`BALANCER`].
    has_one_address: bool,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            refusing_s: NOW_S - 66..NOW_S,
            admitted: 36,
            refused: 54,
            reason: "rate_limited",
            status: 429,
            has_one_address: false,
        }
    }
}

impl Load {
    fn series(&self) -> Responses {
        let mut history = History::default();
        let mut recorder = Recorder::new(&[self.reason]);
        for from_s in (NOW_S - 120..NOW_S).step_by(3) {
            let route = recorder.route_id("shop");
            let policy = recorder.key_id("limit");
            let success = Record {
                route,
                status: 200,
                ..Record::default()
            };
            let refusal = Record {
                policy,
                status: self.status,
                code: 1,
                fault: Some(Fault::Client),
                ..success
            };
            let refused = if self.refusing_s.contains(&from_s) {
                self.refused
            } else {
                0
            };
            for (record, count) in [(success, self.admitted), (refusal, refused)] {
                for number in 0..count {
                    let address = if self.has_one_address {
                        BALANCER
                    } else {
                        IpAddr::from([10, 0, 0, number])
                    };
                    recorder.record(
                        recorder.epoch(),
                        Record {
                            address: Some(address),
                            ..record
                        },
                    );
                }
            }
            history.add(Timestamp::from_secs(from_s), Some(&recorder.take()));
        }
        history.flush();
        history.series("shop").unwrap()
    }

    fn problem(&self) -> Option<FoundProblem> {
        let route = Name::new("shop").unwrap();
        let limited = LimitedRoute::find(route, &self.series(), Some(BALANCER), NOW_S)?;
        describe_policy(vec![limited])
    }
}

#[test]
fn a_limit_that_refuses_most_requests_is_named_with_its_route() {
    let problem = Load::default().problem().unwrap();
    assert_eq!(
        problem.what,
        "policy limit refuses most requests of route shop"
    );
    assert_eq!(
        problem.clients,
        "60 % of the requests to shop were refused in the last minute"
    );
    assert!(problem.next.ends_with("raise it: gwctl policy edit limit"));
    assert!(
        !problem.next.contains("trusted_proxies"),
        "{}",
        problem.next
    );
}

#[test]
fn refusals_of_one_address_point_to_trusted_proxies() {
    let load = Load {
        has_one_address: true,
        ..Load::default()
    };
    let next = load.problem().unwrap().next;
    assert!(
        next.contains("10.0.0.1") && next.contains("trusted_proxies"),
        "{next}"
    );
}

#[test]
fn the_reason_of_a_refusal_counts_and_not_its_status() {
    for (reason, status, is_reported) in [
        ("rate_limited", 503, true),
        ("too_many_in_flight", 403, true),
        ("key_missing", 429, false),
    ] {
        let load = Load {
            reason,
            status,
            ..Load::default()
        };
        assert_eq!(load.problem().is_some(), is_reported, "{reason}");
    }
}

#[test]
fn the_limits_have_these_reasons() {
    let _catalog = policies_standard::standard();
    for name in LIMIT_REASONS {
        assert!(
            Reason::all().any(|reason| reason.as_str() == name),
            "{name}"
        );
    }
}

#[test]
fn half_of_the_requests_and_a_handful_are_no_problem() {
    let half = Load {
        admitted: 54,
        ..Load::default()
    };
    assert!(half.problem().is_none());

    let handful = Load {
        admitted: 0,
        refused: 1,
        refusing_s: NOW_S - 66..NOW_S - 21,
        ..Load::default()
    };
    assert!(handful.problem().is_none());
}

#[test]
fn refusals_that_are_new_or_have_ended_are_no_problem() {
    for refusing_s in [NOW_S - 51..NOW_S, NOW_S - 120..NOW_S - 33] {
        let load = Load {
            admitted: 1,
            refusing_s,
            ..Load::default()
        };
        assert!(load.problem().is_none(), "{:?}", load.refusing_s);
    }
}

#[test]
fn refused_connections_are_a_problem_after_a_minute_and_until_they_end() {
    let mut clients = RecentClients::default();
    let mut totals = ConnectionCounts::default();
    let mut reported_s = Vec::new();
    for elapsed_s in (3..=300).step_by(3) {
        totals.accepted += 10;
        if elapsed_s <= 120 {
            totals.refused += 10;
        }
        clients.add_slice(totals, NOW_S + elapsed_s);
        if clients.refused_share(NOW_S + elapsed_s).is_some() {
            reported_s.push(elapsed_s);
        }
    }

    let expected_s: Vec<u64> = (63..=147).step_by(3).collect();
    assert_eq!(reported_s, expected_s);
    assert_eq!(clients.connections.len(), 30);
}

#[test]
fn a_ban_is_a_problem_only_if_the_route_serves_nobody() {
    for (failures, admitted, is_reported) in [
        (serde_json::json!([401]), 1, false),
        (serde_json::json!([401]), 0, true),
        (serde_json::Value::Null, 1, true),
    ] {
        let policy = serde_json::json!({"type": "rate-limit", "failures": failures});
        let config = Config::default().with_ops(&[model::Op::Put {
            kind: Kind::Policy,
            name: Name::new("limit").unwrap(),
            doc: model::document::canonical(&policy),
        }]);
        let load = Load {
            admitted,
            ..Load::default()
        };
        let series = without_working_bans(load.series(), &config, NOW_S);
        let found = LimitedRoute::find(Name::new("shop").unwrap(), &series, None, NOW_S);
        assert_eq!(found.is_some(), is_reported, "{policy}, {admitted}");
    }
}
