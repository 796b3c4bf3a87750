//! `gwctl waf`: explains WAF findings, and suggests exceptions.

use std::collections::BTreeMap;

use base::clock::Timestamp;
use clap::Subcommand;
use model::{
    Name,
    api::{
        AttackReport, AttackReports, ExplainAttack, ListWafExceptions, SuggestedException,
        SuggestedExceptions, WafOutcome,
    },
};

use crate::{
    client::NodeNames,
    error::CommandError,
    global::Global,
    output::{self, table::Table, time::format_span},
    text::sanitize,
};

/// If this many rules match one field, the field probably holds free text, and more false positives
/// will follow.
const FREE_TEXT_RULES_MIN: usize = 4;
/// The ids of the rules of the Core Rule Set.
const CRS_RULES: std::ops::Range<u32> = 900_000..1_000_000;

/// Commands for policies of the type `waf`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show why a request was refused, or would have been, and how to let it pass.
    Explain {
        /// Id of the request. It is in the response, and in the access log.
        id: String,
    },
    /// Suggest exceptions for recent requests, with the number of requests for each.
    Tune {
        /// Show only the exceptions for this policy.
        #[arg(long)]
        policy: Option<Name>,
    },
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        match self {
            Self::Explain { id } => {
                let id = id.trim().to_owned();
                let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
                if !id.bytes().all(is_allowed) {
                    return Err(CommandError::usage(
                        "the id of a request has only letters, digits, -, _ and .",
                    ));
                }

                let (attacks, names) = client
                    .with_node_names(client.call(&ExplainAttack { id }))
                    .await?;
                output::print(global.output, &attacks, |attacks| describe(attacks, &names))
            }
            Self::Tune { policy } => {
                let (suggested, names) = client
                    .with_node_names(client.call(&ListWafExceptions { policy }))
                    .await?;
                output::print(global.output, &suggested, |suggested| {
                    format_suggestions(suggested, &names)
                })
            }
        }
    }
}

fn describe(attacks: &AttackReports, names: &NodeNames) -> String {
    let mut text = String::new();
    for (node, reports) in &attacks.nodes {
        for report in reports {
            text.push_str(&describe_attack(&names.name(*node), report));
        }
    }
    text
}

fn describe_attack(node: &str, report: &AttackReport) -> String {
    let AttackReport {
        policy,
        route,
        score,
        threshold,
        ..
    } = report;
    let outcome = match report.outcome {
        WafOutcome::Refused => "refused by",
        WafOutcome::WouldRefuse => "shadow mode: would be refused by",
        WafOutcome::Passed => "allowed by",
    };
    let age = format_span(Timestamp::now().as_millis().saturating_sub(report.at_ms) / 1_000);

    let mut table = Table::new(&["RULE", "TARGET", "VALUE", "MATCHED", "SCORE", "FINDS"])
        .with_optional(&["VALUE", "SCORE"]);
    for finding in &report.findings {
        table.row([
            finding.rule.to_string(),
            finding.target.clone(),
            finding.value.clone(),
            finding.matched.clone(),
            finding.score.to_string(),
            finding.message.clone(),
        ]);
    }

    let advice = format_advice(&suggest_exceptions(report));
    format!(
        "{outcome} {policy} on node {node}, {age} ago, route {route}: score {score}, threshold \
         {threshold}\n{}To let it pass: {}\n",
        table.text(),
        sanitize(&advice)
    )
}

/// Returns one exception for each target of the findings, with all rules that have matched it.
fn suggest_exceptions(report: &AttackReport) -> Vec<SuggestedException> {
    let mut exceptions: Vec<SuggestedException> = Vec::new();
    for finding in &report.findings {
        let existing = exceptions
            .iter_mut()
            .find(|exception| exception.target == finding.target);
        if let Some(exception) = existing {
            exception.rules.insert(finding.rule);
        } else {
            exceptions.push(SuggestedException {
                policy: report.policy.clone(),
                target: finding.target.clone(),
                rules: [finding.rule].into(),
                descriptions: BTreeMap::new(),
                requests: 1,
            });
        }
    }
    exceptions
}

/// Lists the changes of a policy that let a request pass: larger limits first, then `except`.
fn format_advice(exceptions: &[SuggestedException]) -> String {
    let mut advice = Vec::new();
    let mut entries = Vec::new();
    for exception in exceptions {
        if hit_inspection_limit(exception) {
            advice.push(format_exception(exception));
        } else {
            entries.push(format_exception(exception));
        }
    }
    if !entries.is_empty() {
        advice.push(format!("except: [{}]", entries.join(", ")));
    }
    advice.join(", and ")
}

/// True if the request was too large or too slow to inspect. Such requests are allowed through
/// other policy fields, not through `except`.
fn hit_inspection_limit(exception: &SuggestedException) -> bool {
    exception.rules.contains(&waf_engine::TOO_LARGE_RULE)
}

/// Formats an exception in the syntax of a policy.
fn format_exception(exception: &SuggestedException) -> String {
    if hit_inspection_limit(exception) {
        let advice = match exception.target.as_str() {
            "REQUEST_BODY_LENGTH" => "a larger `max`, or `larger: pass`",
            "FILES_COMBINED_SIZE" => "a larger `max_files`, or `larger: pass`",
            _ => "a larger `max`",
        };
        return advice.to_owned();
    }

    let rules: Vec<String> = exception.rules.iter().map(ToString::to_string).collect();
    if exception.target.is_empty() {
        return format!("{{rules: [{}]}}", rules.join(", "));
    }
    format!(
        "{{rules: [{}], target: {}}}",
        rules.join(", "),
        quote(&exception.target)
    )
}

/// Quotes a text for YAML. Within single quotes, only quotes need escaping.
fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Offers an exception of all CRS rules for a field that many of them have matched.
fn suggest_field_exception(exception: &SuggestedException) -> Option<String> {
    let SuggestedException {
        policy,
        target,
        rules,
        ..
    } = exception;
    let count = rules.range(CRS_RULES).count();
    // A single field has a target such as `ARGS:comment`.
    let is_single_field = target.contains(':');
    if count < FREE_TEXT_RULES_MIN || !is_single_field {
        return None;
    }

    let exception = format!("{{tag: OWASP_CRS, target: {}}}", quote(target));
    let offer =
        format!("{policy}: {count} rules match one field. If it has free text, use {exception}");
    Some(format!("{}\n", sanitize(&offer)))
}

fn format_suggestions(suggested: &SuggestedExceptions, names: &NodeNames) -> String {
    let silent = names.silent_lines(&suggested.silent);
    if suggested.items.is_empty() {
        return format!("no recent firewall findings\n{silent}");
    }

    let mut table = Table::new(&["POLICY", "REQUESTS", "EXCEPTION"]);
    for exception in &suggested.items {
        table.row([
            exception.policy.to_string(),
            exception.requests.to_string(),
            format_exception(exception),
        ]);
    }

    let offers: String = suggested
        .items
        .iter()
        .filter_map(suggest_field_exception)
        .collect();
    format!(
        "{}{offers}Add an exception to `except` only if its requests are harmless.\n{silent}",
        table.text()
    )
}

#[cfg(test)]
mod tests {
    use model::{NodeId, api::ReportedFinding};

    use super::*;

    #[test]
    fn a_field_that_many_rules_match_gets_an_exception_of_all_rules() {
        let suggestion = |target: &str, count: u32| SuggestedException {
            policy: Name::new("shield").unwrap(),
            target: target.to_owned(),
            rules: (932_100..932_100 + count).collect(),
            descriptions: BTreeMap::new(),
            requests: 9,
        };
        let items = vec![
            suggestion("ARGS:json.text", 15),
            suggestion("ARGS:q", 2),
            suggestion("", 15),
        ];
        let text = format_suggestions(
            &SuggestedExceptions {
                items,
                silent: Vec::new(),
            },
            &NodeNames::default(),
        );
        assert!(
            text.contains("{tag: OWASP_CRS, target: 'ARGS:json.text'}"),
            "{text}"
        );
        assert_eq!(text.matches("OWASP_CRS").count(), 1, "{text}");
    }

    #[test]
    fn an_explanation_ends_with_the_exception() {
        let finding = |rule| ReportedFinding {
            rule,
            target: "ARGS:it's".into(),
            value: "Put <script> tags at the end.".into(),
            matched: "<script>".into(),
            score: 5,
            message: "NoScript XSS InjectionChecker: HTML Injection".into(),
            has_macros: false,
        };
        let report = AttackReport {
            request_id: "9c1e-18".into(),
            policy: Name::new("shield").unwrap(),
            route: Name::new("shop").unwrap(),
            at_ms: 0,
            outcome: WafOutcome::Refused,
            score: 10,
            threshold: 5,
            findings: vec![finding(941_100), finding(941_110)],
        };
        let explain = |report| {
            describe(
                &AttackReports {
                    nodes: [(NodeId(2), vec![report])].into(),
                    silent: Vec::new(),
                },
                &NodeNames::from_iter([(NodeId(2), "gw-2")]),
            )
        };
        let too_large = ReportedFinding {
            target: "REQUEST_BODY_LENGTH".into(),
            ..finding(waf_engine::TOO_LARGE_RULE)
        };
        let text = explain(AttackReport {
            findings: vec![too_large],
            ..report.clone()
        });
        assert!(
            text.ends_with("To let it pass: a larger `max`, or `larger: pass`\n"),
            "{text}"
        );

        let too_slow = ReportedFinding {
            target: "DURATION".into(),
            ..finding(waf_engine::TOO_LARGE_RULE)
        };
        let text = explain(AttackReport {
            findings: vec![too_slow],
            ..report.clone()
        });
        assert!(text.ends_with("To let it pass: a larger `max`\n"), "{text}");

        let text = explain(report);
        assert!(
            text.starts_with("refused by shield on node gw-2, "),
            "{text}"
        );
        let exception = "except: [{rules: [941100, 941110], target: 'ARGS:it''s'}]\n";
        assert!(text.ends_with(exception), "{text}");
    }
}
