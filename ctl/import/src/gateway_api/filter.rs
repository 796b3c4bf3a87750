//! Filters of rules.

use serde_json::{Value, json};

use super::Manifests;
use crate::{
    field::put,
    node::Node,
    rule::{Headers, Rewrite, Rule},
};

impl Manifests<'_> {
    /// Applies the filters of a rule.
    pub(super) fn filters(&mut self, route: &Node, node: &Node, rule: &mut Rule) {
        for filter in node.list("filters") {
            match filter.text("type").unwrap_or_default() {
                "RequestHeaderModifier" => {
                    headers(filter.get("requestHeaderModifier"), &mut rule.treatment.request)
                }
                "ResponseHeaderModifier" => {
                    headers(filter.get("responseHeaderModifier"), &mut rule.treatment.response)
                }
                "URLRewrite" => {
                    let Some(rewrite) = filter.get("urlRewrite") else { continue };
                    if let Some(host) = rewrite.text("hostname") {
                        rule.treatment.host = Some(host.to_ascii_lowercase());
                    }
                    if let Some(path) = rewrite.get("path") {
                        rule.treatment.rewrite =
                            match (path.text("replacePrefixMatch"), path.text("replaceFullPath")) {
                                (Some(prefix), _) => Rewrite::Prefix(prefix.trim_end_matches('/').to_owned()),
                                (None, Some(full)) => Rewrite::Full(full.to_owned()),
                                (None, None) => Rewrite::None,
                            };
                    }
                }
                "RequestRedirect" => {
                    let redirect = filter.get("requestRedirect").map_or_else(|| json!({}), redirect);
                    rule.treatment.answer("redirect", redirect);
                }
                "RequestMirror" => {
                    let Some(mirror) = filter.get("requestMirror") else { continue };
                    let Some(backend) = mirror.get("backendRef") else { continue };
                    let mut copy = json!({"upstream": self.backend(route, backend, None)});
                    let of_fraction = |fraction: &Node| {
                        let hundredfold = fraction.number("numerator")?.checked_mul(100)?;
                        hundredfold.checked_div(fraction.number("denominator").unwrap_or(100))
                    };
                    let percent =
                        mirror.number("percent").or_else(|| mirror.get("fraction").and_then(of_fraction));
                    put(&mut copy, "percent", percent);
                    let mirrors = rule.treatment.action.entry("mirror").or_insert_with(|| json!([]));
                    mirrors.as_array_mut().into_iter().for_each(|mirrors| mirrors.push(copy.clone()));
                }
                "CORS" => {
                    let Some(cors) = filter.get("cors") else { continue };
                    let mut policy = json!({"type": "cors", "origins": cors.texts("allowOrigins")});
                    put(&mut policy, "methods", cors.texts("allowMethods"));
                    put(&mut policy, "headers", cors.texts("allowHeaders"));
                    put(&mut policy, "expose", cors.texts("exposeHeaders"));
                    put(&mut policy, "credentials", cors.flag("allowCredentials").filter(|is_on| *is_on));
                    put(&mut policy, "max_age", cors.number("maxAge").map(|age| format!("{age}s")));
                    self.output.attach(rule, "cors", policy, &filter.position);
                }
                other => rule
                    .close(&filter.position, format!("the filter `{other}` has no equivalent. Use a policy")),
            }
        }
    }
}

fn headers(changes: Option<&Node>, to: &mut Headers) {
    let Some(changes) = changes else { return };
    to.remove.extend(changes.texts("remove"));
    for (field, values) in [("set", &mut to.set), ("add", &mut to.add)] {
        for header in changes.list(field) {
            if let (Some(name), Some(value)) = (header.text("name"), header.text("value")) {
                values.insert(name.to_ascii_lowercase(), model::template::escape(value));
            }
        }
    }
}

fn redirect(node: &Node) -> Value {
    let mut redirect = json!({"status": node.number("statusCode").unwrap_or(302)});
    put(&mut redirect, "scheme", node.text("scheme"));
    put(&mut redirect, "host", node.text("hostname"));
    put(&mut redirect, "port", node.number("port"));
    if let Some(path) = node.get("path") {
        let (field, from) = match path.get("replacePrefixMatch") {
            Some(_) => ("prefix", "replacePrefixMatch"),
            None => ("full", "replaceFullPath"),
        };
        redirect["path"] = json!({field: path.text(from).unwrap_or("/")});
    }
    redirect
}
