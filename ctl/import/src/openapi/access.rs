//! Who may call an operation: its `security`, and the extensions of other gateways.
//!
//! An extension that may refuse requests closes the route, unless the upstream checks it.
//!
//! These are the extensions of gateways, such as `x-amazon-apigateway-auth` and `x-google-quota`,
//! and others with a word such as `auth`, `roles` or `security` in their name. Those that refuse
//! nothing, such as `x-kong-name`, close nothing.

use super::security::{self, Checker, find_checker, is_open};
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
            if find_checker(&output.options, name) == Some(&Checker::Upstream) {
                value.dismiss();
            } else if may_restrict(name, value) {
                let text = format!(
                    "`{name}` is not translated, and may restrict access. Replace it with a \
                     policy, or add `--upstream-checks {name}` if the upstream enforces it"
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
    let requirements = operation
        .get("security")
        .or_else(|| item.get("security").filter(|own| !is_open(own)))
        .or_else(|| root.get("security"));
    if let Some(requirements) = requirements {
        security::translate(root, requirements, rule, output);
    }
}

/// True for an extension that may refuse requests in another gateway.
pub(super) fn may_restrict(name: &str, value: &Node) -> bool {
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
