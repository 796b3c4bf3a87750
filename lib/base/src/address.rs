//! IP addresses.

use std::net::{IpAddr, Ipv6Addr};

/// The mask of a /64 network.
const IPV6_NETWORK: u128 = !0 << 64;

/// Returns the key under which limits count a client: its IPv4 address, or the /64 network of its
/// IPv6 address, because one machine usually has a whole /64. `::1` stays a loopback address.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) if !address.is_loopback() => {
            Ipv6Addr::from(u128::from(address) & IPV6_NETWORK).into()
        }
        other => other,
    }
}

/// Removes the brackets around an IPv6 address in a URL or in `HOST:PORT`. Other hosts are
/// unchanged.
pub fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host)
}

/// True for `localhost` and loopback addresses.
pub fn is_loopback(host: &str) -> bool {
    let address = without_brackets(host).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_ipv6_network_are_counted_together() {
        let network = |text: &str| network(text.parse().unwrap());
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:1"));
        assert_ne!(network("2001:db8::1"), network("2001:db8:0:1::1"));
        assert_eq!(network("::ffff:127.0.0.1"), network("127.0.0.1"));
        assert_ne!(network("::1"), network("::2"));
    }
}
