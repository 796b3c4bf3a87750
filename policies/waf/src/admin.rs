//! Reports the findings of the firewalls of all nodes.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    Name,
    api::{AttackReports, ExplainAttack, ListWafExceptions, SuggestedException, SuggestedExceptions},
};

use super::content;
use crate::{
    admin::server::{Answer, Call, Refusal, reply},
    cluster::questions::Answers,
    node::{
        Node,
        questions::{GetAttacks, SuggestExceptions},
    },
};

endpoints!(explain, exceptions);

async fn explain(node: Arc<Node>, call: Call<ExplainAttack>) -> Answer<AttackReports> {
    let request_id = call.parameters.id.clone();
    let question = GetAttacks { request_id: request_id.clone() };
    let member = &*node.member().await?;
    let Answers { mut answers, silent } = member.ask(&question).await;
    answers.retain(|_, reports| !reports.is_empty());
    if answers.is_empty() {
        let mut detail = format!(
            "no firewall has found anything in the request {request_id}, or it is too old: each node keeps the last \
             10,000 findings"
        );
        for node in silent {
            detail.push_str(&format!("; node {node} did not answer"));
        }
        return Err(Refusal::not_found(detail));
    }
    if !call.caller.role.may_see_values() {
        let findings = answers.values_mut().flatten().flat_map(|report| &mut report.findings);
        findings.for_each(content::hide_in_finding);
    }
    reply::json(&AttackReports { nodes: answers, silent })
}

async fn exceptions(node: Arc<Node>, call: Call<ListWafExceptions>) -> Answer<SuggestedExceptions> {
    let policy = call.parameters.policy.clone();
    let member = &*node.member().await?;
    if let Some(name) = &policy {
        let config = member.consensus.config().borrow().clone();
        let firewalls = config.policies.iter().filter(|(_, policy)| policy.spec.kind == "waf");
        let names: Vec<&str> = firewalls.map(|(name, _)| name.as_str()).collect();
        if !names.contains(&name.as_str()) {
            let advice = if names.is_empty() {
                "add one first".to_owned()
            } else {
                format!("choose one of {}", names.join(", "))
            };
            return Err(Refusal::not_found(format!("there is no policy {name} of the type waf; {advice}")));
        }
    }
    let question = SuggestExceptions { policy };
    let Answers { mut answers, silent } = member.ask(&question).await;
    if !call.caller.role.may_see_values() {
        answers.values_mut().flatten().for_each(|one| content::hide_in_target(&mut one.target));
    }
    reply::json(&SuggestedExceptions { items: merged(answers.into_values().flatten()), silent })
}

/// Adds up the suggestions of several nodes, sorted by their number of requests.
fn merged(suggested: impl IntoIterator<Item = SuggestedException>) -> Vec<SuggestedException> {
    let mut by_target = BTreeMap::<(Name, String), SuggestedException>::new();
    for one in suggested {
        match by_target.get_mut(&(one.policy.clone(), one.target.clone())) {
            Some(known) => {
                known.rules.extend(one.rules);
                known.requests += one.requests;
            }
            None => drop(by_target.insert((one.policy.clone(), one.target.clone()), one)),
        }
    }
    let mut items: Vec<SuggestedException> = by_target.into_values().collect();
    items.sort_by_key(|one| std::cmp::Reverse(one.requests));
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggestions_of_nodes_are_added_up() {
        let suggestion = |target: &str, rule, requests| SuggestedException {
            policy: Name::new("shield").unwrap(),
            target: target.to_owned(),
            rules: [rule].into(),
            requests,
        };
        let merged = merged([suggestion("a", 1, 3), suggestion("b", 1, 4), suggestion("a", 2, 2)]);
        assert_eq!(
            merged,
            [SuggestedException { rules: [1, 2].into(), ..suggestion("a", 1, 5) }, suggestion("b", 1, 4)]
        );
    }
}
