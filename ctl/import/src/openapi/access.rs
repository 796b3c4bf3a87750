//! Who may call an operation: its `security`, and the extensions of other gateways.
//!
//! A single API key becomes a policy. Everything else that may refuse requests closes the route.

use model::Kind;
use serde_json::json;

use crate::{node::Node, output::Output, rule::Rule};

/// The extension of AWS that holds an operation for all other methods of a path.
pub(super) const ANY_METHOD: &str = "x-amazon-apigateway-any-method";

/// The beginnings of the extensions that configure a gateway.
const GATEWAY_PREFIXES: &str = "x-aliyun-apigateway- x-amazon-apigateway- x-apigateway- x-apisix- \
    x-google- x-ibm-configuration x-kong- x-kusk x-tyk- x-wso2- x-yc-apigateway x-zuplo-";
/// Words that mark the extension of any vendor as a protection, as in `x-required-roles`.
const PROTECTION_WORDS: &str = "acl auth authentication authorization authorizer permission \
    permissions rate ratelimit role roles scope scopes security throttling";
/// The extensions of gateways that refuse no request by themselves.
const HARMLESS_EXTENSIONS: &str = "x-amazon-apigateway-api-key-source \
    x-amazon-apigateway-binary-media-types x-amazon-apigateway-cors \
    x-amazon-apigateway-documentation x-amazon-apigateway-gateway-responses \
    x-amazon-apigateway-importexport-version x-amazon-apigateway-integration \
    x-amazon-apigateway-minimum-compression-size x-amazon-apigateway-request-validators \
    x-google-allow x-google-api-management x-google-api-name x-google-backend x-google-endpoints \
    x-google-management x-kong-name x-kong-plugin-correlation-id x-kong-plugin-cors \
    x-kong-plugin-file-log x-kong-plugin-http-log x-kong-plugin-prometheus \
    x-kong-service-defaults x-kong-tags x-kong-upstream-defaults";
/// The fields with which a harmless extension can add checks, or overwrite what a client sends.
const PROTECTION_FIELDS: [&str; 4] = ["$ref", "plugins", "requestParameters", "requestTemplates"];

/// Adds the policies of an operation to a rule, or closes the rule. `item` is the operation's path
/// item.
pub(super) fn translate(
    root: &Node,
    item: &Node,
    operation: &Node,
    rule: &mut Rule,
    output: &mut Output,
) {
    for owner in [root, item, operation] {
        for (name, value) in owner.fields() {
            if may_restrict(name, value) {
                let text = format!(
                    "`{name}` is not translated, and may restrict access. Replace it with a \
                     policy. If you don't need it, remove it and import again"
                );
                // The extension may check the client's address.
                rule.close_without_fallback(&value.position, text);
            }
        }
    }
    if let Some(reference) = operation.get("$ref") {
        let text = "the operation is a `$ref`, so its `security` is unknown. Combine the files \
                    before the import";
        rule.close_without_fallback(&reference.position, text);
    }

    // OpenAPI has no `security` in a path item, so there it can only add a requirement.
    let security = operation
        .get("security")
        .or_else(|| item.get("security").filter(|security| !is_open(security)))
        .or_else(|| root.get("security"));
    if let Some(security) = security
        && !is_open(security)
    {
        translate_security(root, security, rule, output);
    }
}

/// Reports the security schemes of a document in which no operation requires them.
pub(super) fn report_unused_schemes(root: &Node, output: &mut Output) {
    for (name, scheme) in schemes(root).into_iter().flat_map(Node::fields) {
        let text = format!(
            "the API expects credentials (`{name}`). The upstream still has to check them, unless \
             you add a policy such as `{}`",
            nearest_policy(scheme)
        );
        output.report_step(&scheme.position, text);
    }
}

/// True for an extension that may refuse requests in another gateway.
fn may_restrict(name: &str, value: &Node) -> bool {
    let name = name.to_ascii_lowercase();
    let is_off = value.is_false() || value.flag("enabled") == Some(false);
    if !name.starts_with("x-") || name == ANY_METHOD || is_off {
        return false;
    }
    if HARMLESS_EXTENSIONS.split(' ').any(|known| known == name) {
        return PROTECTION_FIELDS
            .iter()
            .any(|field| value.get(field).is_some());
    }

    let is_for_gateway = GATEWAY_PREFIXES
        .split(' ')
        .any(|prefix| name.starts_with(prefix));
    let names_protection = name
        .split(['-', '_'])
        .any(|word| PROTECTION_WORDS.split(' ').any(|known| known == word));
    is_for_gateway || names_protection
}

/// True if a list of requirements is empty, or has an alternative without credentials.
fn is_open(security: &Node) -> bool {
    let requirements = security.items();
    requirements.is_empty() || requirements.iter().any(Node::is_empty_map)
}

fn schemes(root: &Node) -> Option<&Node> {
    root.at(&["components", "securitySchemes"])
        .or_else(|| root.get("securityDefinitions"))
}

/// Returns the type of the policy that comes closest to a security scheme.
fn nearest_policy(scheme: &Node) -> &'static str {
    let http_scheme = scheme.text("scheme").unwrap_or_default();
    match scheme.text("type") {
        Some("apiKey") => "api-key",
        Some("basic") => "basic",
        Some("http") if http_scheme.eq_ignore_ascii_case("basic") => "basic",
        Some("mutualTLS") => "client-certificate",
        _ => "jwt",
    }
}

/// Adds the policy for requirements that consist of one API key. Closes the rule for all others.
fn translate_security(root: &Node, security: &Node, rule: &mut Rule, output: &mut Output) {
    let position = &security.position;
    let required: Vec<(&str, &Node)> = security.items().iter().flat_map(Node::fields).collect();
    let mut reasons = Vec::new();
    let mut needs_handshake = false;
    for &(name, scopes) in &required {
        let Some(scheme) = schemes(root).and_then(|schemes| schemes.get(name)) else {
            reasons.push(format!("`{name}` (not defined)"));
            continue;
        };
        let is_only_requirement = required.len() == 1 && scopes.items().is_empty();
        if is_only_requirement && let Some((source, key_name)) = key_source(scheme) {
            let group = output.ensure(Kind::Group, name);
            // The upstream may check the key too, so the policy leaves it in the request.
            let policy = json!({
                "type": "api-key",
                "in": {source: key_name},
                "allow": {"groups": [group]},
                "hide": false,
            });
            output.attach(rule, name, policy, &scheme.position);
            let text = format!(
                "the keys for `{name}` are missing: gwctl consumer add NAME --group {group}, and \
                 then gwctl key import FILE --consumer NAME"
            );
            return output.report_step(&scheme.position, text);
        }

        needs_handshake |= scheme.text("type") == Some("mutualTLS");
        reasons.push(match find_extension(scheme) {
            Some(extension) => format!("`{name}` (with `{extension}`)"),
            None => format!("`{name}` (see the policy `{}`)", nearest_policy(scheme)),
        });
    }

    if reasons.is_empty() {
        let text = "`security` can't be read. Write it as a list such as `[{key: []}]`";
        return rule.close_without_fallback(position, text);
    }
    let text = format!(
        "`security` is not translated: {}. Open the route with a policy, or without one if the \
         upstream checks the credentials",
        reasons.join(", ")
    );
    if needs_handshake {
        rule.close_without_fallback(position, text);
    } else {
        rule.close(position, text);
    }
}

/// Returns an extension with which another gateway checks the credentials of a scheme.
fn find_extension(scheme: &Node) -> Option<&str> {
    scheme
        .fields()
        .find(|(name, value)| may_restrict(name, value))
        .map(|(name, _)| name)
}

/// Returns `header` or `query` and the name, if the scheme is a plain API key. Documents also use
/// the type `apiKey` for session cookies and for tokens in `Authorization`, which have no
/// fixed value to import.
fn key_source(scheme: &Node) -> Option<(&str, &str)> {
    let source = scheme.text("in")?;
    let name = scheme.text("name")?;
    let is_plain = scheme.text("type") == Some("apiKey")
        && matches!(source, "header" | "query")
        && !name.eq_ignore_ascii_case("authorization")
        && find_extension(scheme).is_none();
    is_plain.then_some((source, name))
}
