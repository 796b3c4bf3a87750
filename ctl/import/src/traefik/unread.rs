//! Options that no translation has read. In a protection, they close the route by default.

use super::Traefik;
use crate::{Effect, node::Node, rule::Rule};

/// Options whose loss is reported as a change, not as breaking, because most applications work
/// without them. This includes the options nested in them.
const HARMLESS_OPTIONS: [&str; 16] = [
    "addvaryheader",
    "cookie",
    "encodings",
    "excludedcontenttypes",
    "featurepolicy",
    "forceslash",
    "forcestsheader",
    "hostsproxyheaders",
    "http2",
    "http3",
    "minresponsebodybytes",
    "observability",
    "realm",
    "responseforwarding",
    "rulesyntax",
    "trustforwardheader",
];
/// The beginnings of further options whose loss lets no request past a protection.
const UNRESTRICTIVE_OPTIONS: [&str; 22] = [
    "accesscontrol",
    "addauthcookies",
    "alpnprotocols",
    "authsigninurl",
    "caoptional",
    "disablesessiontickets",
    "headerfield",
    "isdevelopment",
    "maxbodysize",
    "maxresponsebody",
    "maxversion",
    "memrequestbodybytes",
    "memresponsebodybytes",
    "preferserverciphersuites",
    "preservelocationheader",
    "publickey",
    "redis",
    "rejectstatuscode",
    "retryexpression",
    "ssl",
    "stsincludesubdomains",
    "stspreload",
];

/// Returns the effect of losing the option with this path from a protection.
fn effect_of_loss(path: &str) -> Effect {
    let is_harmless = |name: &str| HARMLESS_OPTIONS.contains(&name) || name.starts_with("domains");
    let is_unrestrictive = |name: &str| {
        UNRESTRICTIVE_OPTIONS
            .iter()
            .any(|start| name.starts_with(*start))
    };
    if path.split('.').any(is_harmless) {
        Effect::Changed
    } else if path.split('.').any(is_unrestrictive) {
        Effect::Breaking
    } else {
        Effect::Closed
    }
}

impl Traefik<'_> {
    /// Reports each option of an object that was not read. An unknown option counts as breaking.
    pub(super) fn report_unread(
        &mut self,
        subject: &str,
        object: &Node,
        ignored: &[&str],
        rule: &Rule,
    ) {
        for (path, option) in object.unread(ignored) {
            let effect = match effect_of_loss(&path) {
                Effect::Closed => Effect::Breaking,
                effect => effect,
            };
            let text = format!("an option of {subject} is left out: `{path}`");
            self.output.report(effect, &option.position, &text, rule);
        }
    }

    /// Like [`Self::report_unread`], for an object that can restrict access. An unknown option
    /// closes the rule. The option may check the client's address or handshake, so the old gateway
    /// is no fallback.
    pub(super) fn check_protection(&mut self, subject: &str, object: &Node, rule: &mut Rule) {
        for (path, option) in object.unread(&[]) {
            let text = format!("an option of {subject} is left out: `{path}`");
            match effect_of_loss(&path) {
                Effect::Closed => {
                    let advice = "If you don't need it, remove it and import again";
                    rule.close_without_fallback(
                        &option.position,
                        format!("{text}. It may restrict access. {advice}"),
                    );
                }
                effect => self.output.report(effect, &option.position, &text, rule),
            }
        }
    }
}
