//! Translates OpenAPI documents (3.x and 2.0): a route for each path.

use model::{Kind, Name};
use serde_json::json;

use crate::{
    Effect, Error, Imported, Options,
    address::Address,
    host,
    node::Node,
    order,
    output::{Output, Source},
    path::{self, Path},
    rule::{Condition, Rule},
    text,
};

const METHODS: [&str; 8] = [
    "get", "head", "post", "put", "patch", "delete", "options", "trace",
];

/// Translates an OpenAPI document. All routes forward to `upstream`, which is not part of the
/// result. `file` is the name of the document for messages.
///
/// # Errors
///
/// Fails if the text is not an OpenAPI document.
pub fn openapi(
    file: &str,
    text: &str,
    upstream: &Name,
    options: &Options,
) -> Result<Imported, Error> {
    let documents = Node::parse(file, text)?;
    let is_api = |node: &&Node| node.get("openapi").is_some() || node.get("swagger").is_some();
    let message = "this is no OpenAPI document: it has no field `openapi`";
    let root = Node::single(&documents)?
        .filter(is_api)
        .ok_or_else(|| Error::in_file(file, message))?;
    let mut output = Output::new(file, options);
    output.refer(Kind::Upstream, upstream.as_str());

    let all_servers = servers(root, &mut output);
    let mut rules = Vec::new();
    for (template, item) in root.entries("paths") {
        if !template.starts_with('/') {
            continue;
        }
        let methods: Vec<&str> = METHODS
            .into_iter()
            .filter(|method| item.get(method).is_some())
            .collect();
        if methods.is_empty() {
            if item.get("$ref").is_some() {
                output.skip(
                    &item.position,
                    template,
                    "the path is in another file. Combine them before the import",
                );
            }
            continue;
        }

        // Vendors describe one path twice by adding a suffix such as `#lock` or `?action=lock`.
        let described = template;
        let template = template.split(['#', '?']).next().unwrap_or(template);
        if !path::is_normal(template) {
            output.skip(
                &item.position,
                described,
                "no request has this path after it was normalised",
            );
            continue;
        }

        for (own, methods) in group_by_servers(item, &methods, &all_servers, &mut output) {
            let operation =
                |method: &&str| item.at(&[method, "operationId"]).and_then(Node::as_text);
            let name = match &methods[..] {
                [method] => operation(method).unwrap_or(described),
                _ => described,
            };
            let mut rule = Rule::new(
                if text::name(name).is_empty() {
                    "root"
                } else {
                    name
                },
                &item.position,
            );
            rule.is_draft = true;
            rule.treatment
                .action
                .insert("upstream".to_owned(), json!(upstream.as_str()));
            for server in &own {
                let path = format!("{}{template}", server.path);
                let condition = Condition {
                    methods: methods
                        .iter()
                        .map(|method| method.to_ascii_uppercase())
                        .collect(),
                    ..Condition::new(condition(&path))
                };
                if !rule.conditions.contains(&condition) {
                    rule.conditions.push(condition);
                }
            }

            let hosts = own.iter().filter_map(|server| server.host.clone());
            rule.hosts = hosts.collect();
            rule.hosts.dedup();
            if own.iter().any(|server| server.host.is_none()) {
                rule.hosts.clear();
            }
            rules.push((specificity(template), rule));
        }
    }

    rules.sort_by(|(one, _), (other, _)| one.cmp(other));
    let rules = order::settle(
        rules.into_iter().map(|(_, rule)| rule).collect(),
        &mut output,
    );
    output.add_rules(rules, Source::OpenApi);
    report_security(root, &mut output);
    Ok(output.finish())
}

/// The host and base path of the API.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Server {
    host: Option<String>,
    /// The path without trailing slash.
    path: String,
}

impl Server {
    fn parse(url: &str) -> Option<Self> {
        let (host, path) = match Address::parse(url) {
            Some(address) => (Some(address.host), address.path),
            None if url.contains("://") => return None,
            None => (None, url.to_owned()),
        };
        let path = path.trim_end_matches('/').to_owned();
        let is_valid = (path.is_empty() || path::is_normal(&path)) && !path.contains('{');
        (is_valid && host.as_deref().is_none_or(host::is_valid)).then_some(Self { host, path })
    }
}

/// Groups the methods of a path by their servers. Those of an operation override those of the path,
/// which override those of the document (OpenAPI 3.0, Operation Object).
fn group_by_servers<'m>(
    item: &Node,
    methods: &[&'m str],
    of_document: &[Server],
    output: &mut Output,
) -> Vec<(Vec<Server>, Vec<&'m str>)> {
    let mut groups: Vec<(Vec<Server>, Vec<&'m str>)> = Vec::new();
    for &method in methods {
        let owner = item
            .get(method)
            .into_iter()
            .chain([item])
            .find(|node| !node.list("servers").is_empty());
        let own = owner.map_or_else(|| of_document.to_vec(), |node| servers(node, output));
        match groups.iter_mut().find(|(known, _)| *known == own) {
            Some((_, group)) => group.push(method),
            None => groups.push((own, vec![method])),
        }
    }
    groups
}

fn servers(node: &Node, output: &mut Output) -> Vec<Server> {
    if node.get("swagger").is_some() {
        let path = node
            .text("basePath")
            .unwrap_or_default()
            .trim_end_matches('/')
            .to_owned();
        return vec![Server {
            host: node.text("host").map(host::normalize),
            path,
        }];
    }

    let mut servers = Vec::new();
    for server in node.list("servers") {
        let mut url = server.text("url").unwrap_or_default().to_owned();
        for (name, variable) in server.entries("variables") {
            url = url.replace(
                &format!("{{{name}}}"),
                variable.text("default").unwrap_or_default(),
            );
        }
        match Server::parse(&url) {
            Some(server) => servers.push(server),
            None => {
                let text =
                    format!("the URL `{url}` can't be read, so its host is missing in `hosts`");
                output
                    .findings
                    .add(Effect::Breaking, &server.position, text);
            }
        }
    }

    if servers.is_empty() {
        servers.push(Server {
            host: None,
            path: String::new(),
        });
    }
    servers
}

/// Returns the condition for a path with variables in braces.
fn condition(template: &str) -> Path {
    if !template.contains('{') {
        return Path::Exact(template.to_owned());
    }
    let is_whole = |segment: &str| {
        let variable = segment
            .strip_prefix('{')
            .and_then(|rest| rest.strip_suffix('}'));
        !segment.contains(['{', '}']) || variable.is_some_and(|name| !name.contains(['{', '}']))
    };
    if !template.split('/').all(is_whole) {
        return Path::Regex(template_to_regex(template));
    }

    let segment = |segment: &str| match segment.strip_prefix('{') {
        Some(name) => {
            let valid = |char: char| {
                if char.is_ascii_alphanumeric() {
                    char
                } else {
                    '_'
                }
            };
            format!(
                "{{{}}}",
                name.trim_end_matches('}')
                    .chars()
                    .map(valid)
                    .collect::<String>()
            )
        }
        None => segment.to_owned(),
    };
    let segments: Vec<String> = template.split('/').map(segment).collect();
    let is_ambiguous = |(at, segment): (usize, &String)| {
        segment == "{}" || segment.starts_with('{') && segments[..at].contains(segment)
    };
    if segments.iter().enumerate().any(is_ambiguous) {
        return Path::Regex(template_to_regex(template));
    }
    Path::Template(segments.join("/"))
}

/// Returns a regex for a path whose variables cover only part of a segment: `/{name}.json`.
fn template_to_regex(template: &str) -> String {
    let mut pattern = String::new();
    let mut rest = template;
    while let Some((literal, after)) = rest.split_once('{') {
        pattern.push_str(&regex::escape(literal));
        pattern.push_str("[^/]+");
        rest = after.split_once('}').map_or("", |(_, rest)| rest);
    }
    pattern + &regex::escape(rest)
}

/// Returns the sort key of a path. Paths with earlier literal segments come first.
fn specificity(template: &str) -> Vec<u8> {
    let kind = |segment: &str| match segment.find('{') {
        None => 0,
        Some(0) if segment.ends_with('}') && segment.matches('{').count() == 1 => 2,
        Some(_) => 1,
    };
    template.split('/').map(kind).collect()
}

/// Reports which credentials the API expects. The gateway does not check them by itself.
fn report_security(root: &Node, output: &mut Output) {
    let schemes = root
        .at(&["components", "securitySchemes"])
        .or_else(|| root.get("securityDefinitions"));
    for (name, scheme) in schemes.into_iter().flat_map(Node::fields) {
        let policy = match (scheme.text("type"), scheme.text("scheme")) {
            (Some("apiKey"), _) => "`api-key`",
            (Some("http"), Some("basic")) | (Some("basic"), _) => "`basic`",
            (Some("mutualTLS"), _) => "`client-certificate`",
            _ => "`jwt`",
        };
        let text = format!(
            "the API expects credentials (`{name}`). The upstream still has to check them, unless \
             you add a policy such as {policy}"
        );
        output.report_step(&scheme.position, text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_can_be_parts_of_segments() {
        for (template, want) in [
            ("/a", Path::Exact("/a".into())),
            ("/a/{user-id}/b", Path::Template("/a/{user_id}/b".into())),
            ("/a/{name}.json", Path::Regex(r"/a/[^/]+\.json".into())),
            ("/{a}-{b}", Path::Regex(r"/[^/]+\-[^/]+".into())),
        ] {
            assert_eq!(condition(template), want);
        }
    }
}
