//! Promise 12: while a node can serve clients, exactly one node has each floating IP, and the
//! address answers.

use super::Observed;
use crate::floating::FloatingIpState;

/// Finds floating IPs that have no holder or several, or that don't answer.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let describe = |(at_us, state): &(u64, FloatingIpState)| {
        let holders: Vec<String> = state
            .holders
            .iter()
            .map(|index| format!("node{}", index + 1))
            .collect();
        let ip = state.proxy.ip();
        let result = state.failure.as_deref().unwrap_or("status 200");
        format!(
            "at {at_us} µs, {ip} had the holders {holders:?}, and a request to it ended with: \
             {result}"
        )
    };
    observed
        .floating_ips
        .iter()
        .filter(|(_, state)| state.serving_holder().is_none())
        .map(describe)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{super::samples::observed, *};

    fn violations(holders: &[usize], failure: Option<&str>) -> Vec<u8> {
        let state = FloatingIpState {
            proxy: ([192, 0, 2, 100], 8080).into(),
            holders: holders.to_vec(),
            failure: failure.map(str::to_owned),
        };
        let observed = Observed {
            floating_ips: vec![(20, state)],
            ..observed()
        };
        observed
            .violations()
            .iter()
            .map(|violation| violation.invariant)
            .collect()
    }

    #[test]
    fn an_address_without_exactly_one_holder_or_without_an_answer_is_found() {
        assert_eq!(violations(&[1], None), Vec::<u8>::new());
        assert_eq!(violations(&[], None), [12]);
        assert_eq!(violations(&[0, 2], None), [12]);
        assert_eq!(violations(&[1], Some("connection timed out")), [12]);
    }
}
