//! Entry points: the schemes of a router, and the defaults that the static config gives it.
//!
//! An entry point is a listener of Traefik. Only routers on public entry points are imported. The
//! static config (`settings`) is often missing, so conventional names such as `web` count as
//! public, as do the ports 80 and 443.

use super::texts;
use crate::{
    Effect,
    listener::{self, Listener},
    node::Node,
    output::Output,
    rule::Rule,
};

/// The usual names of the public entry points without and with TLS.
const HTTP_NAMES: [&str; 2] = ["web", "http"];
const HTTPS_NAMES: [&str; 4] = ["websecure", "https", "web-secure", "web_secure"];
/// The entry point for Traefik's own API and dashboard.
const DASHBOARD_NAME: &str = "traefik";

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;
/// The usual HTTPS port of containers.
const CONTAINER_HTTPS_PORT: u16 = 8443;

/// Returns the address of an entry point, or an empty string if it is unknown.
fn address(config: Option<&Node>) -> &str {
    config
        .and_then(|config| config.text("address"))
        .unwrap_or_default()
        .trim_end_matches("/tcp")
}

fn has_address(config: Option<&Node>) -> bool {
    !address(config).is_empty()
}

/// Returns the listener of an entry point. If the address is unknown, an unusual name is parsed as
/// a host name, which makes the listener private and distinct from all others.
fn find_listener(name: &str, settings: &Node) -> Listener {
    let has_usual_name = HTTP_NAMES.contains(&name) || HTTPS_NAMES.contains(&name);
    let config = settings.at(&["entrypoints", name]);
    let mut listener = match address(config) {
        "" if has_usual_name => Listener::parse(&HTTP_PORT.to_string()),
        "" => Listener::parse(name),
        address => Listener::parse(address),
    };
    listener.is_tls |= listener.port == CONTAINER_HTTPS_PORT;

    // The usual names stand in for the standard ports, unless an entry point has one. Both standard
    // ports count as equally public, so the HTTP port also serves for HTTPS.
    if has_usual_name && !uses_standard_port(settings) {
        listener.port = HTTP_PORT;
    }
    listener
}

/// True if any entry point has port 80 or 443.
fn uses_standard_port(settings: &Node) -> bool {
    settings
        .entries("entrypoints")
        .any(|(_, config)| standard_port(address(Some(config))).is_some())
}

/// Returns the listeners of the entry points that have a usual name, or port 80 or 443.
fn usual_listeners(settings: &Node) -> Vec<Listener> {
    let usual = settings.entries("entrypoints").filter(|(name, config)| {
        let address = address(Some(*config));
        !address.is_empty() && is_secure(name, address).is_some()
    });
    usual
        .map(|(name, _)| find_listener(name, settings))
        .collect()
}

/// Returns the port if the address names 80 or 443.
fn standard_port(address: &str) -> Option<u16> {
    let port = Listener::parse(address).port;
    // The parser also returns 80 for an address without a port.
    let is_explicit = address.ends_with(&format!(":{port}"));
    (is_explicit && matches!(port, HTTP_PORT | HTTPS_PORT)).then_some(port)
}

/// Decides by its port, or else by its name, whether an entry point is for HTTPS. Returns `None` if
/// both are unusual.
fn is_secure(name: &str, address: &str) -> Option<bool> {
    match standard_port(address) {
        Some(port) => Some(port == HTTPS_PORT),
        _ if HTTP_NAMES.contains(&name) => Some(false),
        _ => HTTPS_NAMES.contains(&name).then_some(true),
    }
}

/// True if the router may be internal. `http` has all routers.
pub(super) fn is_internal(router: &Node, http: &Node, settings: &Node) -> bool {
    let has_addresses = settings
        .entries("entrypoints")
        .any(|(_, config)| has_address(Some(config)));
    let listeners = |router: &Node| {
        let mut names = entry_point_names(router, settings);
        // If the static config is known, ignore names that it doesn't define.
        if has_addresses {
            names.retain(|name| has_address(settings.at(&["entrypoints", name.as_str()])));
        }
        names
            .iter()
            .map(|name| find_listener(name, settings))
            .collect::<Vec<_>>()
    };

    // Without addresses, two names may just be the entry points for HTTP and HTTPS. Then compare
    // only routers with the same scheme.
    let is_peer = |other: &&Node| {
        has_addresses || router_tls(other).is_some() == router_tls(router).is_some()
    };
    let mut config_listeners = usual_listeners(settings);
    let peers = http
        .entries("routers")
        .map(|(_, other)| other)
        .filter(is_peer);
    config_listeners.extend(peers.flat_map(listeners));
    listener::is_internal(&listeners(router), &config_listeners)
}

/// Returns the names of the entry points of a router, in lower case. Falls back to those with
/// `asDefault`, then to all entry points, and then to the usual two.
fn entry_point_names(router: &Node, settings: &Node) -> Vec<String> {
    let mut names = texts(router, "entrypoints");
    if names.is_empty() {
        let defaults = settings
            .entries("entrypoints")
            .filter(|(_, config)| config.is_on("asdefault"));
        names.extend(defaults.map(|(name, _)| name.to_owned()));
    }
    if names.is_empty() {
        let configured = settings.entries("entrypoints");
        names.extend(configured.map(|(name, _)| name.to_owned()));
    }
    if names.is_empty() {
        names = vec![HTTP_NAMES[0].to_owned(), HTTPS_NAMES[0].to_owned()];
    }
    names.iter().map(|name| name.to_ascii_lowercase()).collect()
}

/// Returns the listeners of all entry points of a router whose addresses are known.
pub(super) fn known_listeners(router: &Node, settings: &Node) -> Vec<Listener> {
    let mut listeners = Vec::new();
    for name in entry_point_names(router, settings) {
        let config = settings.at(&["entrypoints", name.as_str()]);
        let address = address(config);
        if address.is_empty() || address.ends_with("/udp") || name == DASHBOARD_NAME {
            continue;
        }
        let tls = router_tls(router).or_else(|| config?.at(&["http", "tls"]));
        listeners.push(Listener {
            is_tls: is_secure(&name, address).unwrap_or(tls.is_some()),
            ..Listener::parse(address)
        });
    }
    listeners
}

fn router_tls(router: &Node) -> Option<&Node> {
    router.get("tls").filter(|tls| !tls.is_false())
}

/// Returns the `tls` of the router, or else the `tls` of each of its entry points.
fn effective_tls<'e>(router: &'e Node, entry_points: &[EntryPoint<'e>]) -> Vec<&'e Node> {
    match router_tls(router) {
        Some(tls) => vec![tls],
        None => entry_points
            .iter()
            .filter_map(|entry_point| entry_point.http()?.get("tls"))
            .collect(),
    }
}

/// An entry point whose routers are imported. Other entry points may be internal.
pub(super) struct EntryPoint<'e> {
    is_secure: bool,
    /// Its part of the static config.
    pub(super) config: Option<&'e Node>,
}

impl<'e> EntryPoint<'e> {
    /// Recognises a public entry point by its port, or else by its name.
    fn find(name: &str, settings: &'e Node) -> Option<Self> {
        let config = settings.at(&["entrypoints", name]);
        let address = address(config);
        let is_internal = !address.is_empty()
            && listener::is_internal(&[find_listener(name, settings)], &usual_listeners(settings));
        if is_internal {
            return None;
        }
        Some(Self {
            is_secure: is_secure(name, address)?,
            config,
        })
    }

    fn http(&self) -> Option<&'e Node> {
        self.config?.get("http")
    }

    /// True if the entry point redirects all requests to HTTPS.
    fn redirects(&self) -> bool {
        self.has_https_redirect() && !self.is_secure
    }

    fn has_https_redirect(&self) -> bool {
        let redirect = self
            .http()
            .and_then(|http| http.at(&["redirections", "entrypoint"]));
        redirect.is_some_and(|redirect| {
            let is_https = redirect
                .text("scheme")
                .is_none_or(|scheme| scheme == "https");
            redirect.get("to").is_some() && is_https
        })
    }

    /// Returns the middlewares that run before the middlewares of each router.
    pub(super) fn middlewares(&self) -> Vec<String> {
        self.http()
            .map(|http| texts(http, "middlewares"))
            .unwrap_or_default()
    }
}

/// Reports the entry points that redirect all requests. Phalanx redirects only matched requests.
pub(super) fn report_redirections(settings: &Node, output: &mut Output) {
    for (name, config) in settings.entries("entrypoints") {
        if EntryPoint::find(name, settings).is_some_and(|entry_point| entry_point.redirects()) {
            let text = format!(
                "`redirections` of the entry point `{name}` now applies only to requests that \
                 match a route. Other requests get 404"
            );
            output.report_change(&config.position, text);
            if has_address(Some(config)) {
                let listener = Listener::parse(address(Some(config)));
                output.add_site(vec![listener], &config.position, None);
            }
        }
    }
}

/// How requests reach a router.
pub(super) struct Exposure<'e> {
    /// The public entry points that pass requests to the router.
    pub(super) entry_points: Vec<EntryPoint<'e>>,
    /// True if all entry points of the router redirect to HTTPS instead.
    pub(super) is_redirected: bool,
    /// The `tls` of the router, or else of its entry points.
    pub(super) tls: Vec<&'e Node>,
    /// The only scheme that the router accepts.
    pub(super) scheme: Option<&'static str>,
}

impl<'e> Exposure<'e> {
    pub(super) fn new(router: &'e Node, settings: &'e Node) -> Self {
        let names = entry_point_names(router, settings);
        let public = names
            .iter()
            .filter_map(|name| EntryPoint::find(name, settings));
        let (redirecting, entry_points): (Vec<_>, Vec<_>) = public.partition(EntryPoint::redirects);
        let tls = effective_tls(router, &entry_points);

        let has_plain = entry_points
            .iter()
            .any(|entry_point| !entry_point.is_secure);
        let has_secure = entry_points.iter().any(|entry_point| entry_point.is_secure);
        // A router with its own `tls` ignores plain HTTP on every entry point.
        let scheme = if !has_plain || router_tls(router).is_some() {
            Some("https")
        } else if has_secure {
            None
        } else {
            Some("http")
        };
        Self {
            entry_points,
            is_redirected: redirecting.len() == names.len(),
            tls,
            scheme,
        }
    }

    /// Treats the router's unrecognised entry points as public. For configs without a public
    /// router.
    pub(super) fn unrecognised(router: &'e Node, settings: &'e Node) -> Self {
        let mut entry_points: Vec<EntryPoint<'e>> = Vec::new();
        for name in entry_point_names(router, settings) {
            let config = settings.at(&["entrypoints", &name]);
            let tls = router_tls(router).or_else(|| config?.at(&["http", "tls"]));
            if EntryPoint::find(&name, settings).is_none() {
                entry_points.push(EntryPoint {
                    is_secure: tls.is_some(),
                    config,
                });
            }
        }

        // An entry point that redirects passes no request to the router.
        if !entry_points.iter().all(EntryPoint::has_https_redirect) {
            entry_points.retain(|entry_point| !entry_point.has_https_redirect());
        }

        let scheme = entry_points
            .iter()
            .all(|entry_point| entry_point.is_secure)
            .then_some("https");
        Self {
            tls: effective_tls(router, &entry_points),
            entry_points,
            is_redirected: false,
            scheme,
        }
    }

    /// Reports a router with addresses of its own, or that expects TLS on the port for plain HTTP.
    pub(super) fn report_listeners(&self, settings: &Node, rule: &Rule, output: &mut Output) {
        let addresses = self
            .entry_points
            .iter()
            .map(|entry_point| address(entry_point.config))
            .filter(|address| !address.is_empty());

        // `is_internal` has already accepted the ports. Use the standard port, so that only the IP
        // addresses can cause a finding.
        let router_listeners: Vec<Listener> = addresses
            .map(|address| Listener {
                port: HTTP_PORT,
                ..Listener::parse(address)
            })
            .collect();
        output.report_reach(&router_listeners, &usual_listeners(settings), rule);

        let is_plain = !self.entry_points.is_empty()
            && self
                .entry_points
                .iter()
                .all(|entry_point| !entry_point.is_secure);
        if is_plain && self.scheme == Some("https") {
            let text = "the router has `tls`, but its `entryPoints` are for HTTP. The route takes \
                        requests on the port for HTTPS instead";
            output.report(Effect::Breaking, &rule.position, text, rule);
        }
    }

    /// True if Traefik orders the certificates of the router by itself.
    pub(super) fn has_certificate_resolver(&self) -> bool {
        self.tls
            .iter()
            .filter_map(|tls| tls.text("certresolver"))
            .any(|name| !name.is_empty())
    }

    /// True if the router gets requests without TLS.
    pub(super) fn accepts_http(&self) -> bool {
        self.scheme != Some("https")
    }
}
