//! The address of the client that sent a request, as the trusted proxies in between report it.
//!
//! A peer with a private address that reports a client is probably an *unlisted proxy*: a load
//! balancer that `trusted_proxies` lacks. Its report may be forged, so it can only refuse a
//! request, and never admit one. Nobody knows which headers that proxy sets, or how many proxies
//! come before it. So each reported address can be the client's.
//!
//! The report of a public peer decides nothing. It only helps `doctor` to find an unlisted CDN.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use base::address_set::AddressSet;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use traffic::ReportedClient;

use crate::message::{forwarded::X_FORWARDED_FOR, headers::list_elements};

/// Alternatives to `X-Forwarded-For` that some proxies use. The gateway ignores them, because a
/// proxy that sets such a header may forward the remaining headers unchanged from the client.
pub(crate) const IGNORED_HEADERS: [HeaderName; 16] = [
    header::FORWARDED,
    HeaderName::from_static("x-real-ip"),
    HeaderName::from_static("x-client-ip"),
    HeaderName::from_static("true-client-ip"),
    HeaderName::from_static("cf-connecting-ip"),
    HeaderName::from_static("cf-connecting-ipv6"),
    HeaderName::from_static("client-ip"),
    HeaderName::from_static("fastly-client-ip"),
    HeaderName::from_static("fly-client-ip"),
    HeaderName::from_static("x-appengine-user-ip"),
    HeaderName::from_static("x-azure-clientip"),
    HeaderName::from_static("x-cluster-client-ip"),
    HeaderName::from_static("x-envoy-external-address"),
    HeaderName::from_static("x-nf-client-connection-ip"),
    HeaderName::from_static("x-original-forwarded-for"),
    HeaderName::from_static("x-vercel-forwarded-for"),
];

/// The maximum number of addresses that are read from one header of an unlisted proxy. They are the
/// last ones: proxies append, so a client can't push its own address out.
const REPORTED_MAX: usize = 8;

/// The addresses that an untrusted peer reports, nearest first. `None` if there are none. A slice
/// would have a wider pointer, which every request would carry.
pub type Reported = Option<Arc<Vec<IpAddr>>>;

/// The address of the client that sent a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientAddress {
    /// The last valid address on the way from the gateway to the client.
    nearest: IpAddr,
    /// False if a trusted proxy reports the client in a form that the gateway does not read.
    is_exact: bool,
    /// True if the address is a trusted proxy, which is shared by many clients.
    is_proxy: bool,
    /// The addresses that `nearest` reports. Decide only by [`Self::reported`].
    reported: Reported,
}

impl From<IpAddr> for ClientAddress {
    fn from(address: IpAddr) -> Self {
        Self {
            nearest: address.to_canonical(),
            is_exact: true,
            is_proxy: false,
            reported: None,
        }
    }
}

impl ClientAddress {
    /// Returns the address of the client behind `peer`, which must be a trusted proxy. This is the
    /// last address in `X-Forwarded-For` that does not belong to a trusted proxy: the client may
    /// have forged the addresses before it.
    pub fn behind(peer: IpAddr, headers: &HeaderMap, trusted_proxies: &AddressSet) -> Self {
        let mut client = Self {
            is_proxy: true,
            ..Self::from(peer)
        };

        let lines = headers.get_all(X_FORWARDED_FOR);
        let mut nearest_first = lines
            .iter()
            .rev()
            .flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
        while let Some(node) = nearest_first.next() {
            let Some(address) = parse_node(node) else {
                client.is_exact = false;
                return client;
            };
            client.nearest = address;
            if !trusted_proxies.contains(address) {
                client.is_proxy = false;
                client.reported = collect_distinct(nearest_addresses(nearest_first));
                return client;
            }
        }

        // All addresses belong to trusted proxies. So a proxy has sent the request itself, unless
        // it names the client in a header that the gateway ignores.
        let is_reported_elsewhere = !headers.contains_key(X_FORWARDED_FOR)
            && IGNORED_HEADERS
                .iter()
                .any(|name| headers.contains_key(name));
        client.is_exact = !is_reported_elsewhere;
        client
    }

    /// Adds the result of [`reported_by`] for a peer that is no trusted proxy.
    #[must_use]
    #[inline]
    pub fn with_reported(mut self, reported: Reported) -> Self {
        if reported.is_some() {
            self.reported = reported;
        }
        self
    }

    /// Returns the client's address, or `None` if a trusted proxy reports something that is not an
    /// address. A check that denies requests by address must deny the request then, and must also
    /// look at [`reported`](Self::reported).
    pub fn exact(&self) -> Option<IpAddr> {
        self.is_exact.then_some(self.nearest)
    }

    /// Returns the address by which a check may allow a request, or `None` if it is unknown.
    pub fn allowable(&self) -> Option<IpAddr> {
        self.exact().filter(|_| !self.is_hidden())
    }

    /// Returns the address for an external service that decides about the request. A
    /// [hidden](Self::is_hidden) client is `0.0.0.0`: without an address, many services would use
    /// the gateway's, which is private too.
    pub fn for_service(&self) -> Option<IpAddr> {
        if self.is_hidden() {
            return Some(Ipv4Addr::UNSPECIFIED.into());
        }
        self.exact()
    }

    /// Returns the addresses that an unlisted proxy reports. Each can be the client's.
    pub fn reported(&self) -> &[IpAddr] {
        match &self.reported {
            Some(reported) if is_private(self.nearest) => reported.as_slice(),
            _ => &[],
        }
    }

    /// Returns the nearest client that a private or public peer reports, for the statistics.
    #[inline]
    pub(crate) fn reported_client(&self) -> Option<ReportedClient> {
        let bits = match self.reported.as_ref()?.first()? {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            IpAddr::V6(address) => address.to_bits(),
        };
        Some(ReportedClient {
            hash: bits.to_be_bytes().into_iter().fold(0, u8::wrapping_add),
            has_private_peer: is_private(self.nearest),
        })
    }

    /// True if an unlisted proxy reports a public client, who must not get the rights of the
    /// proxy's private address.
    pub fn is_hidden(&self) -> bool {
        self.reported().iter().any(|address| !is_private(*address))
    }

    /// Returns the address if it identifies a single client, or `None` for a trusted proxy that
    /// does not report its clients.
    pub fn single(&self) -> Option<IpAddr> {
        (!self.is_proxy).then_some(self.nearest)
    }

    /// Returns the client's address, or the address of the nearest trusted proxy if the client's
    /// can't be read. For logs, limits and balancing.
    pub fn nearest(&self) -> IpAddr {
        self.nearest
    }

    /// Describes the address, to explain a refusal.
    pub fn describe(&self) -> String {
        match (self.exact(), self.reported()) {
            (None, _) => "the client's address can't be read".to_owned(),
            (Some(client), []) => format!("the client's address is {client}"),
            (Some(proxy), reported) => {
                let addresses: Vec<String> = reported.iter().map(ToString::to_string).collect();
                let client = addresses.join(" or ");
                format!("{proxy} reports the client {client}, but is not in `trusted_proxies`")
            }
        }
    }
}

/// Returns the addresses that a peer reports. `removed` has the headers that the peer was not
/// trusted to send, in their order.
pub fn reported_by(removed: &[(HeaderName, HeaderValue)]) -> Reported {
    let names = [X_FORWARDED_FOR].into_iter().chain(IGNORED_HEADERS);
    let addresses = names.flat_map(|wanted| {
        let is_forwarded = wanted == header::FORWARDED;
        let lines = removed.iter().filter(move |(name, _)| *name == wanted);
        let nearest_first = lines
            .rev()
            .flat_map(|(_, line)| list_elements(line).rev())
            .filter_map(move |element| {
                if is_forwarded {
                    for_parameter(element)
                } else {
                    Some(element)
                }
            });
        nearest_addresses(nearest_first)
    });
    collect_distinct(addresses)
}

/// Returns the value of `for` in an element of `Forwarded` (RFC 7239, section 5.2).
fn for_parameter(element: &[u8]) -> Option<&[u8]> {
    element
        .split(|byte| *byte == b';')
        .filter_map(|pair| pair.trim_ascii().split_at_checked("for=".len()))
        .find_map(|(name, value)| name.eq_ignore_ascii_case(b"for=").then_some(value))
}

/// Returns the nearest addresses in the elements of a header. A loopback address is a proxy itself.
fn nearest_addresses<'h>(
    nearest_first: impl Iterator<Item = &'h [u8]>,
) -> impl Iterator<Item = IpAddr> {
    nearest_first
        .filter_map(parse_node)
        .filter(|address| !address.is_loopback())
        .take(REPORTED_MAX)
}

fn collect_distinct(addresses: impl Iterator<Item = IpAddr>) -> Reported {
    let mut reported = Vec::new();
    for address in addresses {
        if !reported.contains(&address) {
            reported.push(address);
        }
    }
    (!reported.is_empty()).then(|| reported.into())
}

/// True for an address of the same machine or of a private network.
pub fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            // 100.64.0.0/10 (RFC 6598) is common in clouds and VPNs.
            let is_shared = matches!(address.octets(), [100, 64..=127, ..]);
            address.is_loopback() || address.is_private() || address.is_link_local() || is_shared
        }
        IpAddr::V6(address) => {
            address.is_loopback() || address.is_unique_local() || address.is_unicast_link_local()
        }
    }
}

/// Parses `192.0.2.1`, `2001:db8::1` or `[2001:db8::1]`, with or without a port, a zone, spaces and
/// quotes (RFC 7239, section 6). Returns `None` for `unknown` and for obfuscated identifiers.
fn parse_node(node: &[u8]) -> Option<IpAddr> {
    let node = std::str::from_utf8(node).ok()?.trim_matches([' ', '\t']);
    let node = node
        .strip_prefix('"')
        .and_then(|node| node.strip_suffix('"'))
        .unwrap_or(node);
    let address: IpAddr = strip_zone(strip_port(node)?).parse().ok()?;
    Some(address.to_canonical())
}

/// Removes the port, and the brackets around an IPv6 address. Returns `None` if either is invalid.
fn strip_port(node: &str) -> Option<&str> {
    if let Some(bracketed) = node.strip_prefix('[') {
        let (address, port) = bracketed.split_once(']')?;
        let is_v6 = address.contains(':');
        let is_valid_port = port.is_empty() || port.strip_prefix(':').is_some_and(is_port);
        return (is_v6 && is_valid_port).then_some(address);
    }
    match node.split_once(':') {
        Some((address, port)) if !port.contains(':') => is_port(port).then_some(address),
        // No colon, or an IPv6 address without brackets, which can't have a port.
        _ => Some(node),
    }
}

/// Removes the zone of an IPv6 address, such as `%eth0`.
fn strip_zone(address: &str) -> &str {
    match address.split_once('%') {
        Some((ip, zone)) if ip.contains(':') && !zone.is_empty() => ip,
        _ => address,
    }
}

/// True for a number, or an obfuscated identifier (RFC 7239, section 6.3).
fn is_port(text: &str) -> bool {
    match text.strip_prefix('_') {
        Some(name) => {
            !name.is_empty()
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        }
        None => text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u16>().is_ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_private_peer_counts_as_an_unlisted_proxy() {
        const CHAIN: &str = "x-forwarded-for";
        const PUBLIC: Option<&str> = Some("203.0.113.9");
        for (peer, lines, reported) in [
            ("10.0.0.5", &[(CHAIN, "203.0.113.9")][..], PUBLIC),
            ("::ffff:10.0.0.5", &[(CHAIN, "203.0.113.9:1")], PUBLIC),
            ("fd00::5", &[(CHAIN, "192.0.2.6, 203.0.113.9")], PUBLIC),
            ("::1", &[(CHAIN, "203.0.113.9, unknown, 10.0.0.2")], PUBLIC),
            (
                "100.64.0.5",
                &[(CHAIN, "192.0.2.6"), (CHAIN, "203.0.113.9")],
                PUBLIC,
            ),
            (
                "10.0.0.5",
                &[(CHAIN, "10.0.0.2"), ("x-real-ip", "203.0.113.9")],
                PUBLIC,
            ),
            (
                "10.0.0.5",
                &[("forwarded", "by=192.0.2.6; For=\"203.0.113.9:1\"")],
                PUBLIC,
            ),
            (
                "10.0.0.5",
                &[(CHAIN, "10.0.0.3, 10.0.0.2")],
                Some("10.0.0.2"),
            ),
            ("10.0.0.5", &[(CHAIN, "127.0.0.1, unknown")], None),
            ("10.0.0.5", &[("x-forwarded-host", "203.0.113.9")], None),
            ("192.0.2.6", &[(CHAIN, "203.0.113.9")], None),
        ] {
            let removed: Vec<_> = lines
                .iter()
                .map(|&(name, line)| {
                    let name = HeaderName::from_static(name);
                    (name, HeaderValue::from_static(line))
                })
                .collect();
            let peer: IpAddr = peer.parse().unwrap();
            let client = ClientAddress::from(peer).with_reported(reported_by(&removed));

            let want = reported.map(|address| address.parse::<IpAddr>().unwrap());
            let has_reported = |address| client.reported().contains(&address);
            assert!(want.is_none_or(has_reported), "{peer} {lines:?}");
            assert_eq!(client.reported().is_empty(), want.is_none());
            assert_eq!(client.allowable().is_none(), reported == PUBLIC);
            assert_eq!(client.exact(), Some(peer.to_canonical()));
        }
    }

    #[test]
    fn the_report_of_a_public_peer_reaches_only_the_statistics() {
        let peer = IpAddr::from([192, 0, 2, 6]);
        let removed = [(X_FORWARDED_FOR, HeaderValue::from_static("203.0.113.9"))];
        let direct = ClientAddress::from(peer).with_reported(reported_by(&removed));

        let mut headers = HeaderMap::new();
        let chain = HeaderValue::from_static("203.0.113.9, 192.0.2.6");
        headers.insert(X_FORWARDED_FOR, chain);
        let proxied = ClientAddress::behind([10, 0, 0, 1].into(), &headers, &AddressSet::default());

        for client in [direct, proxied] {
            assert!(!client.reported_client().unwrap().has_private_peer);
            assert!(client.reported().is_empty());
            assert_eq!(client.allowable(), Some(peer));
            assert_eq!(client.for_service(), Some(peer));
        }
        assert_eq!(ClientAddress::from(peer).reported_client(), None);
    }

    #[test]
    fn no_forged_address_and_no_further_proxy_hides_a_reported_client() {
        let forged: Vec<String> = (1..100).map(|host| format!("192.0.2.{host}")).collect();
        let forged = forged.join(", ");
        let appended = format!("{forged}, 10.6.6.6");
        for lines in [
            &[("x-forwarded-for", appended.as_str())][..],
            &[("x-forwarded-for", "10.6.6.6, 198.51.100.1")],
            &[
                ("x-forwarded-for", forged.as_str()),
                ("x-real-ip", "10.6.6.6"),
            ],
            &[
                ("forwarded", "for=10.6.6.6"),
                ("client-ip", forged.as_str()),
            ],
        ] {
            let removed: Vec<(HeaderName, HeaderValue)> = lines
                .iter()
                .map(|(name, line)| (name.parse().unwrap(), line.parse().unwrap()))
                .collect();
            let reported = reported_by(&removed).unwrap();
            assert!(reported.contains(&IpAddr::from([10, 6, 6, 6])), "{lines:?}");
            assert!(reported.len() <= REPORTED_MAX + 1);
        }
    }

    #[test]
    fn an_unlisted_proxy_is_found_behind_a_trusted_one() {
        for (line, is_hidden) in [
            ("203.0.113.9, 10.0.0.5", true),
            ("203.0.113.9, 192.0.2.6", false),
            ("10.0.0.5", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(X_FORWARDED_FOR, HeaderValue::from_static(line));
            let client =
                ClientAddress::behind([10, 0, 0, 1].into(), &headers, &AddressSet::default());
            assert_eq!(client.is_hidden(), is_hidden, "{line}");
        }
    }

    #[test]
    fn an_address_is_read_in_every_form_that_proxies_write() {
        for (text, address) in [
            ("203.0.113.7", Some("203.0.113.7")),
            (" 203.0.113.7\t", Some("203.0.113.7")),
            ("203.0.113.7:54321", Some("203.0.113.7")),
            ("\"203.0.113.7:54321\"", Some("203.0.113.7")),
            ("203.0.113.7:_gazonk", Some("203.0.113.7")),
            ("203.0.113.7:_a.b-c_1", Some("203.0.113.7")),
            ("2001:db8::1", Some("2001:db8::1")),
            ("[2001:db8::1]", Some("2001:db8::1")),
            ("[2001:db8::1]:54321", Some("2001:db8::1")),
            ("\"[2001:DB8::1]:54321\"", Some("2001:db8::1")),
            ("fe80::1%eth0", Some("fe80::1")),
            ("[fe80::1%25eth0]:80", Some("fe80::1")),
            ("::ffff:203.0.113.7", Some("203.0.113.7")),
            ("[::ffff:203.0.113.7]:1", Some("203.0.113.7")),
            ("", None),
            ("unknown", None),
            ("_hidden", None),
            ("_hidden:80", None),
            ("client.example", None),
            ("203.0.113.7:", None),
            ("203.0.113.7:65536", None),
            ("203.0.113.7:+1", None),
            ("203.0.113.7:_", None),
            ("203.0.113.7:_a b", None),
            ("[2001:db8::1]:http", None),
            ("fe80::1%", None),
            ("203.0.113.7 203.0.113.8", None),
            ("203.0.113.7%eth0", None),
            ("[203.0.113.7]", None),
            ("[2001:db8::1", None),
            ("[2001:db8::1]80", None),
            ("2001:db8::1]", None),
            ("\"203.0.113.7", None),
            ("for=203.0.113.7", None),
            ("unix:", None),
        ] {
            let address = address.map(|address| address.parse().unwrap());
            assert_eq!(parse_node(text.as_bytes()), address, "{text:?}");
        }
        assert_eq!(parse_node(b"203.0.113.7\xff"), None);
    }

    #[test]
    fn the_client_is_the_last_address_that_is_no_trusted_proxy() {
        let trusted = AddressSet::parse_valid(&["10.0.0.0/8".into(), "2001:db8:1::/48".into()]);
        let proxy: IpAddr = [10, 0, 0, 1].into();
        for (lines, nearest, is_exact) in [
            (&["203.0.113.7"][..], "203.0.113.7", true),
            (&[], "10.0.0.1", true),
            (&["192.0.2.6, 203.0.113.7:1"], "203.0.113.7", true),
            (
                &[
                    "192.0.2.6",
                    "203.0.113.7:1, [2001:db8:1::2]:80",
                    "10.0.0.2:80",
                ],
                "203.0.113.7",
                true,
            ),
            (&["unknown, 203.0.113.7"], "203.0.113.7", true),
            (&["203.0.113.7, unknown"], "10.0.0.1", false),
            (&["203.0.113.7, unknown, 10.0.0.2"], "10.0.0.2", false),
            (&["203.0.113.7", ""], "10.0.0.1", false),
            (&["10.0.0.3, 10.0.0.2"], "10.0.0.3", true),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers
                    .try_append(X_FORWARDED_FOR, HeaderValue::from_static(line))
                    .unwrap();
            }
            let client = ClientAddress::behind(proxy, &headers, &trusted);
            let want = (nearest.parse().unwrap(), is_exact);
            assert_eq!((client.nearest, client.is_exact), want, "{lines:?}");
            let is_proxy = nearest.starts_with("10.");
            assert_eq!(client.single().is_none(), is_proxy, "{lines:?}");
        }
    }

    #[test]
    fn a_client_that_another_header_names_is_not_taken_for_the_proxy() {
        let mut headers = HeaderMap::new();
        let names = "forwarded x-real-ip x-client-ip true-client-ip cf-connecting-ip \
                     cf-connecting-ipv6 client-ip fastly-client-ip fly-client-ip \
                     x-appengine-user-ip x-azure-clientip x-cluster-client-ip \
                     x-envoy-external-address x-nf-client-connection-ip x-original-forwarded-for \
                     x-vercel-forwarded-for";
        for name in names.split(' ') {
            headers.clear();
            headers.insert(name, HeaderValue::from_static("203.0.113.7"));
            let client =
                ClientAddress::behind([10, 0, 0, 1].into(), &headers, &AddressSet::default());
            assert_eq!(
                (client.exact(), client.nearest()),
                (None, IpAddr::from([10, 0, 0, 1]))
            );
        }
        headers.insert(X_FORWARDED_FOR, HeaderValue::from_static("203.0.113.7"));
        let client = ClientAddress::behind([10, 0, 0, 1].into(), &headers, &AddressSet::default());
        assert_eq!(client.exact(), Some([203, 0, 113, 7].into()));

        let trusted = AddressSet::parse_valid(&["203.0.113.7".into()]);
        let proxy = ClientAddress::behind([10, 0, 0, 1].into(), &headers, &trusted);
        assert_eq!(proxy.exact(), Some([203, 0, 113, 7].into()));
    }

    #[test]
    fn an_ipv4_client_of_an_ipv6_listener_has_its_ipv4_address() {
        let client = ClientAddress::from("::ffff:203.0.113.7".parse::<IpAddr>().unwrap());
        let address = Some(IpAddr::from([203, 0, 113, 7]));
        assert_eq!((client.exact(), client.single()), (address, address));
    }
}
