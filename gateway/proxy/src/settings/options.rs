//! The user-configurable settings of the data plane, apart from the limits.

use std::net::{IpAddr, SocketAddr};

use base::cidr::Cidr;
use gateway_core::{
    client::proxy_protocol::ProxyProtocol,
    message::headers,
    outside::{Connector, HttpProxy, ProxyException},
};
use http::HeaderName;
use model::settings::{
    Heading::{Node, Proxies, Tls},
    Reader, list, optional,
    parse::{Parser, from_str, number_in, one_of, switch, text},
    setting,
};
use resolver::Resolver;

/// The default port of name servers.
const DNS_PORT: u16 = 53;

model::declare_settings! {
    /// How the data plane treats clients, proxies and targets.
    pub struct Options {
        /// Where the node is. It prefers
        /// [targets in the same zone](load-balancing.md#failover-priorities-and-zones), and
        /// [voters](#voters) are spread over the zones
        pub zone: Option<String> = optional(Node, text("ZONE")),
        /// Name servers for the [names](#name-resolution) of targets and outside servers:
        /// `10.0.0.2` or `10.0.0.2:5353`. A list: repeat the flag, or use commas [default: from
        /// `/etc/resolv.conf`]
        pub dns_servers: Vec<SocketAddr> = list(Node, name_server()),
        /// Threads that serve clients, at most 1,024 [default: `0`: one for each core]
        pub workers: usize = setting(Node, number_in(0..=1_024), "0"),
        /// Send the data of many connections with one system call: `on`, `off` or `auto`. This
        /// needs Linux 6.1, and [containers forbid it](../recipes/tuning.md#allow-io_uring) by
        /// default. Then `auto` makes a system call for each connection, and `on` is an error. Use
        /// `off` if a seccomp filter kills the process (SIGSYS)
        pub io_uring: Option<bool> = setting(Node, automatic_switch(), "auto"),
        /// Networks of [proxies](#trusted-proxies-and-the-client-ip-address) that report the
        /// client's address, in `X-Forwarded-For`. A list: repeat the flag, or use commas
        pub trusted_proxies: Vec<Cidr> = list(Proxies, network()),
        /// Networks of proxies that report the client's identity, in `X-Consumer`, `X-Auth-*`,
        /// `X-Client-Cert-*` and others. A list: repeat the flag, or use commas
        pub trusted_identity_proxies: Vec<Cidr> = list(Proxies, network()),
        /// [Protected headers](http.md#protected-headers-x-auth) that every client may send, such
        /// as `X-Auth-Email`. A list: repeat the flag, or use commas
        pub pass_headers: Vec<HeaderName> = list(Proxies, protected_header()),
        /// The [PROXY header](tls.md#proxy-protocol) with which trusted proxies begin each
        /// connection: `off`, `v1`, `v2` or `any`
        pub proxy_protocol: Option<ProxyProtocol> = setting(Proxies, proxy_protocol(), "off"),
        /// [HTTP proxy](#outbound-http-proxy) for TLS connections to identity providers, ACME
        /// authorities, DNS webhooks, registries and sinks: `http://[USER:PASSWORD@]HOST:PORT`
        pub http_proxy: Option<HttpProxy> = optional(Proxies, proxy_url()),
        /// Hosts that are reached without `http_proxy`: domains with all names below them, IP
        /// addresses and networks. A list: repeat the flag, or use commas
        pub no_proxy: Vec<ProxyException> = list(Proxies, proxy_exception()),
        /// Let clients resume TLS sessions with tickets, on any node: `on` or `off`
        pub tls_tickets: bool = setting(Tls, switch(), "on"),
        /// Accept HTTP/2 without TLS on `proxy`, by prior knowledge: `on` or `off`
        pub http2_plain: bool = setting(Tls, switch(), "off"),
        /// Send the names of HTTP/1.1 headers as `Content-Length`, not as `content-length`, for old
        /// programs: `on` or `off`
        pub title_case_headers: bool = setting(Tls, switch(), "off"),
    }
    check = check;
}

impl Options {
    /// Returns the connector for outside servers, with this node's name servers and HTTP proxy.
    pub fn connector(&self) -> Connector {
        let resolver = Resolver::new(self.dns_servers.clone());
        Connector {
            resolver,
            proxy: self.http_proxy.clone(),
            exceptions: self.no_proxy.iter().cloned().collect(),
        }
    }
}

fn check(options: &Options, reader: &mut Reader) {
    if options.proxy_protocol.is_some() && options.trusted_proxies.is_empty() {
        reader.reject(
            "proxy_protocol",
            "needs trusted_proxies, but there are none",
        );
    }
}

fn name_server() -> Parser<SocketAddr> {
    Parser::new("ADDR[:PORT]", |text| {
        let text = text.trim();
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Ok(SocketAddr::new(ip, DNS_PORT));
        }
        text.parse()
            .map_err(|_| format!("{text:?} is not ADDRESS or ADDRESS:PORT, for example 10.0.0.2"))
    })
}

/// The URL of a forward proxy. The error does not repeat the URL, which may contain a password.
fn proxy_url() -> Parser<HttpProxy> {
    let expected = "must be http://HOST:PORT, or http://USER:PASSWORD@HOST:PORT with \
                    percent-encoded credentials";
    Parser::new("URL", move |text| {
        HttpProxy::parse(text).ok_or_else(|| expected.to_owned())
    })
}

fn proxy_exception() -> Parser<ProxyException> {
    Parser::new("DOMAIN|CIDR", |text| {
        let expected = "a domain or a network, for example corp.example or 10.0.0.0/8";
        ProxyException::parse(text).ok_or_else(|| format!("{text:?} is not {expected}"))
    })
}

fn protected_header() -> Parser<HeaderName> {
    Parser::new("NAME", parse_protected_header)
}

/// Parses the exact name of a protected header that the gateway itself does not rely on.
fn parse_protected_header(text: &str) -> Result<HeaderName, String> {
    let Ok(header) = HeaderName::from_bytes(text.trim().as_bytes()) else {
        return Err(format!("{text:?} is not the name of a header"));
    };
    let name = header.as_str();
    let problem = if headers::has_punctuation(name) {
        "may only have letters, digits and `-`: list each name, or see underscores_in_headers"
    } else if headers::describes_address(name) {
        "would let clients forge their address: use trusted_proxies"
    } else if headers::is_own_identity_header(name) {
        "is the gateway's own, and clients could pose as anyone: use trusted_identity_proxies"
    } else if headers::is_protected(name) {
        return Ok(header);
    } else {
        "is not a protected header: remove it from the list"
    };
    Err(format!("{text:?} {problem}"))
}

fn automatic_switch() -> Parser<Option<bool>> {
    one_of(
        "on|off|auto",
        &[("on", Some(true)), ("off", Some(false)), ("auto", None)],
    )
}

fn network() -> Parser<Cidr> {
    from_str("CIDR", "a network, for example 10.0.0.0/8")
}

fn proxy_protocol() -> Parser<Option<ProxyProtocol>> {
    use ProxyProtocol::{Any, V1, V2};
    one_of(
        "VERSION",
        &[
            ("off", None),
            ("v1", Some(V1)),
            ("v2", Some(V2)),
            ("any", Some(Any)),
        ],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_protected_headers_of_other_proxies_can_pass() {
        for name in ["X-Auth-Email", "X-Forwarded-User", "X-Consumer-Id"] {
            assert!(parse_protected_header(name).is_ok(), "{name}");
        }
        for (name, expected) in [
            ("X-Consumer", "the gateway's own"),
            ("X-Client-Cert-Subject", "the gateway's own"),
            ("X-Forwarded-For", "trusted_proxies"),
            ("X_Consumer", "letters"),
            ("X-Auth-*", "list each name"),
            ("Connection", "not a protected header"),
        ] {
            let error = parse_protected_header(name).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
