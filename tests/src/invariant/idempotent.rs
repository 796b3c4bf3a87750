//! Promise 8: repeated requests to join or remove a node have the same result.

use super::Observed;

/// A membership request that was sent twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepeatedRequest {
    /// The method and target.
    pub what: String,
    /// The status of the first response, and the node id in it, if any.
    pub first: (u16, Option<u64>),
    /// The same for the second response.
    pub second: (u16, Option<u64>),
}

/// Finds requests whose second response differs from the first.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let differs = |request: &&RepeatedRequest| request.first != request.second;
    let describe = |request: &RepeatedRequest| {
        format!(
            "{}: {:?}, but {:?} when repeated",
            request.what, request.first, request.second
        )
    };
    observed
        .repeated_requests
        .iter()
        .filter(differs)
        .map(describe)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{super::samples::observed, *};

    #[test]
    fn a_different_second_response_is_found() {
        let mut observed = observed();
        let join = |id| RepeatedRequest {
            what: "join".into(),
            first: (201, Some(4)),
            second: (201, Some(id)),
        };
        observed.repeated_requests = vec![join(4)];
        assert_eq!(check(&observed), Vec::<String>::new());
        observed.repeated_requests = vec![join(5)];
        assert_eq!(check(&observed).len(), 1);
    }
}
