//! TLS options: the handshakes that Traefik refuses.
//!
//! A handshake ends at the node, so the old gateway can't check it. A route that is closed here
//! has no fallback.

use super::{
    MISSING_ADVICE, Traefik,
    entry_point::Exposure,
    rule::parse_widened,
    sources::{Sources, qualify},
    texts,
};
use crate::{Effect, node::Node, rule::Rule};

const DEFAULT_OPTIONS: &str = "default@file";
const TLS_13: &str = "VersionTLS13";

/// The cipher suites that nodes accept for TLS 1.2. Traefik has no option for those of TLS 1.3.
const CIPHER_SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];
/// The curves that nodes accept, each with its two names in Traefik. The post-quantum hybrid of
/// X25519 is at least as strong as X25519, so it needs no entry.
const CURVES: [(&str, &str); 3] = [
    ("X25519", "x25519"),
    ("CurveP256", "secp256r1"),
    ("CurveP384", "secp384r1"),
];

/// True if the default options require TLS 1.3. Then all certificates of the import do.
///
/// A version for only some certificates would protect nothing, because a client can send its
/// request over a connection to another host. Traefik answers such a request with 421.
pub(super) fn requires_tls13(sources: &Sources) -> bool {
    let options = sources.tls.at(&["options", DEFAULT_OPTIONS]);
    options.and_then(|options| options.text("minversion")) == Some(TLS_13)
}

/// Returns the qualified names of the TLS options that a router asks for.
fn option_names(router_name: &str, exposure: &Exposure<'_>) -> Vec<String> {
    let mut names = Vec::new();
    for tls in &exposure.tls {
        let name = tls.text("options").filter(|name| *name != "default");
        names.push(qualify(name.unwrap_or(DEFAULT_OPTIONS), router_name));
    }
    // The default options also apply to a router without `tls`.
    if names.is_empty() && exposure.scheme != Some("http") {
        names.push(DEFAULT_OPTIONS.to_owned());
    }
    names.dedup();
    names
}

/// Returns the hosts of each alternative of a router.
fn hosts(router: &Node) -> Vec<Vec<String>> {
    parse_widened(router.text("rule").unwrap_or_default())
        .into_iter()
        .map(|alternative| alternative.hosts)
        .collect()
}

/// True if Traefik may use the default options instead of `names`. Traefik finds options by exact
/// host, and uses the default if two routers for a host disagree.
fn may_use_default(router: &Node, names: &[String], sources: &Sources) -> bool {
    let alternatives = hosts(router);
    let own_hosts = alternatives.concat();
    if alternatives.iter().any(Vec::is_empty) || own_hosts.iter().any(|host| host.contains('*')) {
        return true;
    }

    for (other_name, other) in sources.http.entries("routers") {
        let other_names = option_names(other_name, &Exposure::new(other, &sources.settings));
        if other_names.is_empty() || other_names == names {
            continue;
        }
        let other_hosts = hosts(other).concat();
        if other_hosts.iter().any(|host| own_hosts.contains(host)) {
            return true;
        }
    }
    false
}

/// Closes the rule if nodes accept a cipher suite that the options leave out.
fn check_cipher_suites(options: &Node, rule: &mut Rule) {
    let listed = texts(options, "ciphersuites");
    if listed.is_empty() || options.text("minversion") == Some(TLS_13) {
        return;
    }

    // Traefik also knows the suites with ChaCha20 without their hash.
    let is_listed = |suite: &str| {
        listed
            .iter()
            .any(|name| name == suite || suite.strip_suffix("_SHA256") == Some(name.as_str()))
    };
    let missing: Vec<&str> = CIPHER_SUITES
        .into_iter()
        .filter(|suite| !is_listed(suite))
        .collect();
    if !missing.is_empty() {
        let text = format!(
            "nodes also accept {}, unlike `cipherSuites`. Add them, or set `minVersion: {TLS_13}` \
             in the default TLS options, and import again",
            missing.join(", ")
        );
        rule.close_without_fallback(&options.position, text);
    }
}

/// Closes the rule if nodes accept a curve that the options leave out.
fn check_curves(options: &Node, rule: &mut Rule) {
    let listed = texts(options, "curvepreferences");
    let is_listed = |curve: &str| listed.iter().any(|name| name == curve);
    let missing: Vec<&str> = CURVES
        .into_iter()
        .filter(|(name, alias)| !is_listed(name) && !is_listed(alias))
        .map(|(name, _)| name)
        .collect();
    if !listed.is_empty() && !missing.is_empty() {
        let text = format!(
            "nodes also accept {}, unlike `curvePreferences`. Add them, and import again",
            missing.join(", ")
        );
        rule.close_without_fallback(&options.position, text);
    }
}

impl Traefik<'_> {
    /// Closes the rule if a node would accept a handshake that the router's TLS options refuse.
    pub(super) fn check_tls(
        &mut self,
        router_name: &str,
        router: &Node,
        exposure: &Exposure<'_>,
        rule: &mut Rule,
    ) {
        let sources = self.sources;
        let mut names = option_names(router_name, exposure);
        let lacks_default = !names.is_empty() && names.iter().all(|name| name != DEFAULT_OPTIONS);
        if lacks_default && may_use_default(router, &names, sources) {
            names.push(DEFAULT_OPTIONS.to_owned());
        }

        for name in names {
            match sources.tls.at(&["options", &name]) {
                Some(options) => self.check_tls_options(options, exposure, rule),
                None if name != DEFAULT_OPTIONS => {
                    let text = format!("the TLS options `{name}` are missing. {MISSING_ADVICE}");
                    rule.close_without_fallback(&router.position, text);
                }
                None => {}
            }
        }
    }

    fn check_tls_options(&mut self, options: &Node, exposure: &Exposure<'_>, rule: &mut Rule) {
        if options.get("clientauth").is_some() {
            let text = "the TLS options have `clientAuth`. For client certificates, use `gwctl \
                        certificate set --client-ca` and the policy `client-certificate`";
            return rule.close_without_fallback(&options.position, text);
        }

        self.check_min_version(options, exposure, rule);
        check_cipher_suites(options, rule);
        check_curves(options, rule);
        // Without a default certificate, nodes refuse unknown names too. The import adds none.
        if options.is_on("snistrict") {
            let text = "`sniStrict` holds while no certificate of the cluster is the `default`. \
                        Check that with `gwctl certificate list`";
            self.output.report_step(&options.position, text);
        }
        self.check_protection("TLS", options, rule);
    }

    fn check_min_version(&mut self, options: &Node, exposure: &Exposure<'_>, rule: &mut Rule) {
        let position = &options.position;
        let is_required = requires_tls13(self.sources);
        let has_certificate =
            exposure.has_certificate_resolver() || self.output.has_certificate_files();
        match options.text("minversion").unwrap_or_default() {
            TLS_13 if is_required && has_certificate => {
                let text = "the imported certificates require TLS 1.3 (`minVersion`). Give all \
                            other certificates of the cluster `--min-version 1.3` too";
                self.output.report_step(position, text);
            }
            TLS_13 => {
                let text = "`minVersion` is translated only in the default TLS options, and with \
                            the certificates. Before you open the route, run `gwctl certificate \
                            set NAME --min-version 1.3` for all certificates of the cluster";
                rule.close_without_fallback(position, text);
            }
            "" | "VersionTLS10" | "VersionTLS11" | "VersionTLS12" if is_required => {
                let text = "clients now need TLS 1.3, as in the default TLS options";
                self.output.report(Effect::Breaking, position, text, rule);
            }
            "VersionTLS10" | "VersionTLS11" => {
                let text = "clients now need at least TLS 1.2, despite `minVersion`";
                self.output.report(Effect::Changed, position, text, rule);
            }
            "" | "VersionTLS12" => {}
            version => {
                let text = format!("the `minVersion` `{version}` is unknown. Correct it");
                rule.close_without_fallback(position, text);
            }
        }
    }
}
