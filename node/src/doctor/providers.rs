//! Checks whether the identity providers of policies and upstreams answer.

use std::collections::BTreeMap;

use gateway_proxy::Gateway;
use model::{
    Kind, Name,
    api::{FoundProblem, ProblemKind},
    credential::hide_in_urls,
};
use policy::ProviderOutage;

use super::{
    CheckContext,
    dependents::Dependents,
    revisions::{Revisions, blame},
};

/// The maximum number of providers that are reported.
const REPORTED_MAX: usize = 50;

/// A policy or an upstream whose provider fails.
struct User<'p> {
    kind: Kind,
    name: &'p Name,
    outage: ProviderOutage,
}

pub(super) fn check(visit: &CheckContext<'_>) -> Vec<FoundProblem> {
    let Ok(plan) = visit.node.with_gateway(Gateway::plan) else {
        return Vec::new();
    };
    let config = plan.config();
    let policies = config.policies.keys().filter_map(|name| {
        let outage = plan.policies.get(name)?.for_groups(&[]).provider_outage()?;
        Some(User {
            kind: Kind::Policy,
            name,
            outage,
        })
    });
    let upstreams = config.upstreams.keys().filter_map(|name| {
        let outage = plan.upstream(name)?.token.as_ref()?.provider_outage()?;
        Some(User {
            kind: Kind::Upstream,
            name,
            outage,
        })
    });
    let mut by_issuer: BTreeMap<String, Vec<User<'_>>> = BTreeMap::new();
    for user in policies.chain(upstreams) {
        by_issuer
            .entry(hide_in_urls(&user.outage.issuer))
            .or_default()
            .push(user);
    }
    if by_issuer.is_empty() {
        return Vec::new();
    }

    let dependents = Dependents::new(&visit.node.catalog, config);
    let revisions = Revisions::new(visit);
    let found = by_issuer
        .iter()
        .take(REPORTED_MAX)
        .filter_map(|(issuer, users)| {
            // While known keys and tokens serve the requests, the provider can't be the cause of
            // errors.
            let harmed = |kind: Kind| -> Vec<&Name> {
                let harmed = users
                    .iter()
                    .filter(|user| user.kind == kind && user.outage.fails_requests);
                harmed.map(|user| user.name).collect()
            };
            let routes = dependents.routes(&harmed(Kind::Upstream), &harmed(Kind::Policy));
            let user = users
                .iter()
                .find(|user| user.outage.fails_requests)
                .or(users.first())?;
            let culprit = user
                .outage
                .never_answered_for
                .and_then(|age| revisions.of_provider(user.name, age));
            Some(blame(describe(issuer, user, routes), culprit))
        });
    found.collect()
}

fn describe(issuer: &str, user: &User<'_>, routes: Vec<Name>) -> FoundProblem {
    let User { kind, name, outage } = user;
    let kind = if *kind == Kind::Policy {
        "policy"
    } else {
        "upstream"
    };
    let what = format!(
        "the identity provider {issuer} of {kind} {name} fails: {}",
        hide_in_urls(&outage.error)
    );
    let clients = match (outage.fails_requests, routes.is_empty()) {
        (true, false) => "requests that need the provider are refused",
        (true, true) => "not affected; no route needs this provider",
        (false, _) => "not affected yet; known keys and tokens stay in use",
    };
    let next = format!(
        "check the provider, and its URL, `tls.ca` and client in the config: gwctl {kind} get \
         {name}"
    );
    let problem = FoundProblem::new(ProblemKind::ProviderDown, issuer, what, clients, next);
    if routes.is_empty() {
        problem
    } else {
        FoundProblem {
            routes,
            ..problem.critical()
        }
    }
}
