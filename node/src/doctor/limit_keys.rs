//! Checks whether limits are counted less exactly, because there are too many keys.

use std::{collections::BTreeSet, time::Duration};

use limits::{Evictions, PolicyId, Timestamp};
use model::{
    Config, Kind, Usage,
    api::{FoundProblem, ProblemKind, ProblemSubject},
    usage::KEYS_MAX,
};

use super::{CheckContext, NAMED_MAX};
use crate::tasks::quotas::room::{Room, may_have_full_policy};

/// An eviction is reported for this long.
const REPORTED_FOR: Duration = Duration::from_mins(10);

pub(super) fn check(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    let evictions = context.cluster.limits.limiter.evictions();
    let config = context.node.config.borrow().clone();
    let keys_max = context.node.settings.rate_limit_keys;
    let evicting = describe_evictions(evictions, &config, keys_max, Timestamp::now());
    let mut problems = Vec::from_iter(evicting);

    let usage = context.cluster.consensus.usage().borrow().clone();
    problems.extend(describe_full_quotas(&usage, &config));
    problems
}

/// Returns a problem if the store has no room for further keys of a quota.
fn describe_full_quotas(usage: &Usage, config: &Config) -> Option<FoundProblem> {
    if !may_have_full_policy(usage) {
        return None;
    }
    let room = Room::new(usage, config, KEYS_MAX, None);
    let policies = BTreeSet::from_iter(room.full_policies());
    if policies.is_empty() {
        return None;
    }

    let next_step = "gwctl usage. Count quotas by something that clients can't invent, such as the \
                     consumer";
    let mut problem = FoundProblem::new(
        ProblemKind::LimitKeysFull,
        ProblemSubject::external("quotas"),
        format!(
            "the cluster stores the usage of {} keys, and has no room for further keys of: {}",
            usage.key_count(),
            base::text::list_first(&policies, NAMED_MAX)
        ),
        "of these quotas can start again at 0 if nodes are killed",
        next_step,
    );
    for policy in policies {
        problem.involve(Kind::Policy, policy);
    }
    Some(problem)
}

/// Returns a problem if keys were evicted lately. `keys_max` is the setting `rate_limit_keys`.
fn describe_evictions(
    evictions: Evictions,
    config: &Config,
    keys_max: usize,
    now: Timestamp,
) -> Option<FoundProblem> {
    if evictions.keys == 0 || now.since(evictions.last_at) > REPORTED_FOR {
        return None;
    }

    let policy = config.policies.keys().find(|name| {
        let id = PolicyId::from_name(&config.counts_name(name.as_str()));
        [id, id.in_shadow()].contains(&evictions.policy)
    });
    let owner = match policy {
        Some(name) => format!("policy {name}"),
        None => "the policy with the most keys".to_owned(),
    };
    let mut problem = FoundProblem::new(
        ProblemKind::LimitKeysFull,
        ProblemSubject::external("rate_limit_keys"),
        format!(
            "limits need more than rate_limit_keys ({keys_max}), so the node forgets the least \
             used keys of {owner}"
        ),
        "are not refused, but some may get more than their limit",
        "raise the setting rate_limit_keys. If clients invent keys, count them by a larger \
         network, or by consumer",
    );
    if let Some(name) = policy {
        problem.involve(Kind::Policy, name);
    }
    Some(problem)
}

#[cfg(test)]
mod tests {
    use model::{Change, Kind, Name, Op};

    use super::*;

    #[test]
    fn an_eviction_names_its_policy_until_it_is_old() {
        let doc = br#"{"type":"rate-limit"}"#.as_slice().into();
        let put = Op::Put {
            kind: Kind::Policy,
            name: Name::new("visitors").unwrap(),
            doc,
        };
        let mut config = Config::default();
        config.apply(&Change {
            base: config.revision,
            ops: vec![put],
        });

        let last_at = Timestamp::EPOCH + Duration::from_hours(1);
        let evictions = Evictions {
            keys: 80,
            last_at,
            policy: PolicyId::from_name("visitors"),
        };
        let problem = describe_evictions(evictions, &config, 1_000, last_at).unwrap();
        assert!(
            problem.what.ends_with("keys of policy visitors"),
            "{}",
            problem.what
        );
        assert_eq!(
            describe_evictions(evictions, &config, 1_000, last_at + 2 * REPORTED_FOR),
            None
        );
    }
}
