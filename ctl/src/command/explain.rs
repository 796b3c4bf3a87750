//! `gwctl route explain`: shows which route matches a request, why the others do not, and what the
//! policies of the route decide.

use clap::Args;
use model::api::{
    self, ExplainRequest, ExplainedCaller, ExplainedPolicy, ExplainedStep, Explanation,
    PolicyResult,
};
use model_files::MergedDocument;

use crate::{
    command::upload::{SiteChunks, describe_versions},
    error::CommandError,
    global::Global,
    input,
    output::{
        self,
        table::{Columns, omitted_rows},
    },
    text::{join, sanitize},
};

/// The examples in the help text.
pub(crate) const EXAMPLES: &str = "\
Examples:
  gwctl route explain GET https://api.example/orders/7
  gwctl route explain GET https://api.example/orders/7 -H @headers.txt
  gwctl route explain POST https://api.example/orders -d @order.json
  gwctl route explain GET https://api.example/orders/7 -f new.yaml";

/// The request to explain or to try.
#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// Method of the request.
    method: String,
    /// URL of the request, such as `https://api.example/orders/7`.
    url: String,
    /// Header of the request, or @FILE with one header in each line. Repeat it for several.
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// Body of the request, or @FILE.
    #[arg(short, long, value_name = "TEXT")]
    data: Option<String>,
    /// Config document: a file, a folder, or `-` for standard input. The request is handled as if
    /// the document were applied. Repeat it to merge several.
    #[arg(short, long, value_name = "FILE|DIR|-")]
    file: Vec<String>,
    #[command(flatten)]
    values: input::ValueOptions,
}

impl Explain {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let (mut request, merged) = self.read()?;
        let client = global.client()?;
        request.versions = describe_versions(&client, &merged.files, SiteChunks::List).await?;
        let explanation = client
            .call_with(&api::Explain {}, &request)
            .await
            .map_err(|error| error.locate(&merged.origins))?;

        let mut legend = client.legend(global.output).await;
        output::print(global.output, &explanation, |explanation| {
            let policy_reasons = explanation
                .policies
                .iter()
                .filter_map(|policy| policy.reason.as_ref());
            format_explanation(explanation)
                + &legend.explain(explanation.reason.iter().chain(policy_reasons))
        })
    }

    /// Reads the request and its files. Also returns the origins and the files of its document.
    pub(super) fn read(self) -> Result<(ExplainRequest, MergedDocument), CommandError> {
        let headers = parse_headers(&self.header)?;
        let host = headers
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case("host"))
            .map(|(_, value)| value.clone());
        check_url(&self.url, host.is_some())?;

        let data = self.data.unwrap_or_default();
        let body = match data.strip_prefix('@') {
            Some(path) => input::read(path)?,
            None => data,
        };
        let mut merged = input::document(&self.file, &self.values)?;
        output::warn(&merged.warnings);
        let request = ExplainRequest {
            method: self.method,
            url: self.url,
            host,
            headers,
            body,
            document: merged.json.take(),
            versions: Vec::new(),
        };
        Ok((request, merged))
    }
}

/// Parses `NAME: VALUE` headers and `@FILE` header files. A file keeps credentials out of the
/// command line, which other local users can see.
fn parse_headers(texts: &[String]) -> Result<Vec<(String, String)>, CommandError> {
    let mut headers = Vec::with_capacity(texts.len());
    for text in texts {
        match text.strip_prefix('@') {
            None => headers.push(parse_header(text)?),
            Some(path) => headers.extend(read_header_file(path)?),
        }
    }
    Ok(headers)
}

/// Reads one header from each line that is not empty.
fn read_header_file(path: &str) -> Result<Vec<(String, String)>, CommandError> {
    // Don't quote the line in the error: it may contain a credential.
    let invalid_line =
        || CommandError::usage(format!("{path}: each line must have the form NAME: VALUE"));
    let content = input::read(path)?;
    content
        .lines()
        .filter(|line| !line.trim().is_empty())
        .map(|line| parse_header(line).map_err(|_| invalid_line()))
        .collect()
}

fn parse_header(text: &str) -> Result<(String, String), CommandError> {
    let (name, value) = text
        .split_once(':')
        .ok_or_else(|| CommandError::usage(format!("{text:?} must have the form NAME: VALUE")))?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

/// Rejects a URL without a host, because its explanation would be misleading.
fn check_url(url: &str, has_host_header: bool) -> Result<(), CommandError> {
    let is_valid = match base::url::Url::split(url) {
        Some(url) => {
            let (host, _) = base::url::split_port(url.authority);
            url.is_web() && !host.is_empty()
        }
        None => url.starts_with('/') && has_host_header,
    };
    let hint = "write http://HOST/PATH, or /PATH with -H 'Host: HOST'";
    if is_valid {
        Ok(())
    } else {
        Err(CommandError::usage(format!("{url:?} is not a URL with a host")).hint(hint))
    }
}

fn format_explanation(explanation: &Explanation) -> String {
    let table = Columns::new(&explanation.candidates)
        .column("ROUTE", |candidate| &candidate.route)
        .column("MATCH", |candidate| candidate.index)
        .column("IF", |candidate| &candidate.matcher)
        .column("RESULT", |candidate| {
            candidate.failed.as_deref().unwrap_or("matches")
        });

    let host = sanitize(&explanation.host);
    let path = sanitize(&explanation.path);
    let mut text = format!("{host} {path} at revision {}\n", explanation.revision);
    text += &sanitize(&format_verdict(explanation));
    text.push('\n');
    text += &format_dropped_headers(explanation);
    text += &format_policies(&explanation.policies);
    text += &format_steps(&explanation.steps);
    text.push('\n');
    text += &table.text();
    text += &omitted_rows(explanation.candidates_left_out);
    text
}

/// Says in one line what happens to the request.
fn format_verdict(explanation: &Explanation) -> String {
    let reason = match &explanation.reason {
        Some(reason) => format!(" ({reason})"),
        None => String::new(),
    };
    if let Some(refusal) = &explanation.refused {
        format!("refused: {refusal}{reason}")
    } else if let Some(tcp) = &explanation.tcp_route {
        format!(
            "tcp-route {tcp} forwards the connection without decrypting it. Without that route:"
        )
    } else if let Some(route) = &explanation.route {
        format!("{route} -> {}", format_outcome(explanation))
    } else {
        format!("no route matches{reason}")
    }
}

/// Lists the headers that are removed before policies run.
fn format_dropped_headers(explanation: &Explanation) -> String {
    if explanation.dropped_headers.is_empty() {
        return String::new();
    }
    let names = explanation.dropped_headers.join(", ");
    let mut text = format!("dropped headers: {}\n", sanitize(&names));
    for (name, reason) in &explanation.drop_reasons {
        text += &format!("  {}: {}\n", sanitize(name), sanitize(reason));
    }
    text
}

/// Describes the outcome of a request that matches a route.
fn format_outcome(explanation: &Explanation) -> String {
    let ends_request = |policy: &&ExplainedPolicy| {
        matches!(policy.result, PolicyResult::Refuses | PolicyResult::Answers)
    };
    let Some(deciding_policy) = explanation.policies.iter().find(ends_request) else {
        return explanation.action.clone().unwrap_or_default();
    };

    let verb = if deciding_policy.result == PolicyResult::Refuses {
        "refused"
    } else {
        "answered"
    };
    let mut text = format!("{verb} by the policy {}", deciding_policy.name);
    if let Some(status) = deciding_policy.status {
        text += &format!(" with {status}");
    }
    if let Some(reason) = &deciding_policy.reason {
        text += &format!(" ({reason})");
    }
    text
}

/// Formats the policies of a route with their decisions.
fn format_policies(policies: &[ExplainedPolicy]) -> String {
    if policies.is_empty() {
        return String::new();
    }

    let table = Columns::new(policies)
        .column("POLICY", |policy| match &policy.required_by {
            Some(requirement) => format!("{} (required by {requirement})", policy.name),
            None => policy.name.to_string(),
        })
        .column("TYPE", |policy| &policy.kind)
        .column("RESULT", |policy| {
            policy.result.to_string().replace('_', " ")
        })
        .column("WHY", |policy| {
            let caller = policy.caller.iter().map(format_caller);
            join(caller.chain(policy.why.clone()), "; ")
        });
    format!("\n{}", table.text())
}

fn format_caller(caller: &ExplainedCaller) -> String {
    let mut text = match (&caller.consumer, &caller.subject) {
        (Some(consumer), _) => format!("the caller is {consumer}"),
        (None, Some(subject)) => format!("the caller is the subject {subject}"),
        (None, None) => "the caller is no consumer".to_owned(),
    };
    if !caller.groups.is_empty() {
        text.push_str(&format!(" in {}", join(&caller.groups, ", ")));
    }
    text
}

/// Formats the steps of a `compose` route in a valid execution order.
fn format_steps(steps: &[ExplainedStep]) -> String {
    if steps.is_empty() {
        return String::new();
    }

    let table = Columns::new(steps)
        .column("STEP", |step| &step.name)
        .column("UPSTREAM", |step| &step.upstream)
        .column("REQUEST", |step| &step.request)
        .column("STARTS AFTER", |step| step.waits_for.join(", "))
        .column("REQUESTS", |step| match step.requests_max {
            1 => "1".to_owned(),
            max => format!("up to {max}"),
        })
        .column("POLICIES", |step| join(&step.policies, ", "))
        .column("", format_remarks);
    format!("\n{}", table.text())
}

fn format_remarks(step: &ExplainedStep) -> String {
    let mut remarks = Vec::new();
    if step.writes {
        remarks.push("writes");
    }
    if step.optional {
        remarks.push("optional");
    }
    remarks.join(", ")
}

#[cfg(test)]
mod tests {
    use model::Name;

    use super::*;

    #[test]
    fn steps_are_shown_with_what_they_wait_for() {
        let step = |name: &str, waits_for: &[&str], requests_max| ExplainedStep {
            name: name.to_owned(),
            request: format!("GET /{name}"),
            upstream: Name::new("shop").unwrap(),
            waits_for: waits_for.iter().map(|name| (*name).to_owned()).collect(),
            requests_max,
            optional: requests_max > 1,
            writes: false,
            policies: Vec::new(),
        };
        let text = format_steps(&[step("user", &[], 1), step("items", &["user"], 100)]);
        let rows: Vec<Vec<&str>> = text
            .lines()
            .skip(2)
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(
            rows[0],
            ["user", "shop", "GET", "/user", "-", "1", "-", "-"]
        );
        assert_eq!(
            rows[1],
            [
                "items", "shop", "GET", "/items", "user", "up", "to", "100", "-", "optional"
            ]
        );
        assert_eq!(format_steps(&[]), "");
    }

    #[test]
    fn a_policy_that_refuses_the_request_decides_what_happens() {
        let policy = |name: &str, result| ExplainedPolicy {
            name: Name::new(name).unwrap(),
            kind: "jwt".into(),
            required_by: Name::new("baseline").ok(),
            result,
            status: Some(401),
            reason: Some("token_expired".into()),
            why: Some("the token has expired 5 min ago".into()),
            caller: None,
        };
        let mut explanation: Explanation = serde_json::from_str(
            r#"{"revision":1,"host":"a","path":"/","route":"r","action":"respond with 200","candidates":[]}"#,
        )
        .unwrap();
        assert!(format_explanation(&explanation).contains("r -> respond with 200"));

        explanation.policies = vec![
            policy("staff", PolicyResult::Refuses),
            policy("rules", PolicyResult::NotReached),
        ];

        let text = format_explanation(&explanation);
        assert!(
            text.contains("r -> refused by the policy staff with 401 (token_expired)"),
            "{text}"
        );
        assert!(text.contains("the token has expired 5 min ago"), "{text}");
        assert!(text.contains("staff (required by baseline)"), "{text}");
    }

    #[test]
    fn the_caller_is_a_consumer_or_a_subject() {
        let mut known = ExplainedCaller {
            subject: Some("7f".into()),
            groups: vec![Name::new("gold").unwrap()],
            ..Default::default()
        };
        assert_eq!(
            format_caller(&known),
            "the caller is the subject 7f in gold"
        );
        known.consumer = Some(Name::new("acme").unwrap());
        assert_eq!(format_caller(&known), "the caller is acme in gold");
    }

    #[test]
    fn headers_can_come_from_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "authorization: Bearer a:b\n\nx-b: c\n").unwrap();
        let from = format!("@{}", file.path().display());
        let read = parse_headers(&["a: 1".to_owned(), from.clone()]).unwrap();
        let read: Vec<(&str, &str)> = read
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        assert_eq!(
            read,
            [("a", "1"), ("authorization", "Bearer a:b"), ("x-b", "c")]
        );

        std::fs::write(file.path(), "s3cret").unwrap();
        let error = parse_headers(&[from]).unwrap_err();
        assert!(!error.to_string().contains("s3cret"), "{error}");
    }

    #[test]
    fn urls_without_a_host_are_refused() {
        for (url, has_host) in [("http://a/b", false), ("https://a", false), ("/b", true)] {
            assert!(check_url(url, has_host).is_ok(), "{url}");
        }
        for (url, has_host) in [
            ("/b", false),
            ("", true),
            ("http:///b", false),
            ("ht!tp://x", false),
        ] {
            assert_eq!(
                check_url(url, has_host).unwrap_err().exit,
                crate::error::USAGE,
                "{url}"
            );
        }
    }
}
