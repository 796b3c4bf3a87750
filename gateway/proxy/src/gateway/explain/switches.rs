//! Explains the refusal of a request by a block or a maintenance.

use base::{address_set::AddressSet, clock::Timestamp};
use gateway_core::message::{reading::Reading, reason::Reason};
use gateway_routes::{CompiledConfig, explain::ParsedRequest};
use model::{
    Visibility,
    api::{ExplainRequest, ExplainedPolicy, Explanation, PolicyResult},
    route::Scheme,
};
use policy::host::take_private_cookies;

use super::simulated_client;
use crate::{proxy::switches::LAST_STAGE_IN_MAINTENANCE, settings::Settings};

/// Changes an explanation of the route and its policies, if a switch refuses the request first.
pub(super) fn explain(
    compiled: &CompiledConfig,
    settings: &Settings,
    request: &ExplainRequest,
    visibility: &Visibility,
    explanation: &mut Explanation,
) {
    let Ok(mut parsed) = ParsedRequest::read(request, &compiled.limits) else {
        return;
    };
    take_private_cookies(&mut parsed.headers, &compiled.private_cookies);
    compiled
        .protected_headers
        .clean_simulated(&mut parsed.headers);
    let client = simulated_client(settings, &parsed.headers);

    let proxies: AddressSet = settings.options.trusted_proxies.iter().copied().collect();
    if let Some(network) = compiled.find_block(&client, &proxies, Timestamp::now()) {
        // Teams can't list the blocks.
        let text = if visibility.is_all() {
            format!("{}, and {network} is blocked", client.describe())
        } else {
            "the client's address is blocked".to_owned()
        };
        refuse(explanation, Reason::AddressBlocked, text, 0);
        return;
    }

    if explanation.refused.is_some() || explanation.tcp_route.is_some() {
        return;
    }
    let found = compiled.find(&parsed.head(), &parsed.path, &mut Reading::default());
    let route = found.ok().map(|(matched, _)| matched.route);
    if let Some(route) = route {
        let is_plain = parsed.arrival.scheme(&parsed.headers) == Scheme::Http;
        if (route.https_redirect && is_plain) || !visibility.includes(route.name.as_str()) {
            return;
        }
    }
    let Some(maintenance) = compiled.find_maintenance(route, &parsed.host, &client) else {
        return;
    };

    let is_reached = |explained: &&ExplainedPolicy| {
        let policy = compiled.policies.get(&explained.name);
        policy.is_some_and(|policy| policy.stage <= LAST_STAGE_IN_MAINTENANCE)
    };
    let reached = explanation.policies.iter().take_while(is_reached).count();
    let has_ended = explanation.policies[..reached]
        .iter()
        .any(|policy| matches!(policy.result, PolicyResult::Refuses | PolicyResult::Answers));
    if !has_ended {
        let text = format!("the {} is in maintenance", maintenance.scope.subject);
        refuse(explanation, Reason::Maintenance, text, reached);
    }
}

/// Records a refusal that comes after the first `reached` policies.
fn refuse(explanation: &mut Explanation, reason: Reason, text: String, reached: usize) {
    explanation.refused = Some(text);
    explanation.reason = Some(reason.as_str().to_owned());
    explanation.action = None;
    explanation.steps.clear();
    for policy in &mut explanation.policies[reached..] {
        policy.result = PolicyResult::NotReached;
        policy.status = None;
        policy.reason = None;
        policy.why = None;
        policy.caller = None;
    }
}
