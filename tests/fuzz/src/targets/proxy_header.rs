//! The PROXY header at the beginning of a connection. The result must not depend on packet
//! boundaries, and the header must contain the parsed address.

use std::net::SocketAddr;

use gateway_core::client::proxy_protocol::{Parsed, ProxyProtocol, parse};

pub(super) fn fuzz(data: &[u8]) {
    for accepted in [ProxyProtocol::V1, ProxyProtocol::V2, ProxyProtocol::Any] {
        let whole = parse(data, accepted).ok();
        for end in 0..data.len() {
            match parse(&data[..end], accepted).ok() {
                Some(Parsed::Incomplete) => {}
                known => assert_eq!(known, whole, "at {end}"),
            }
        }
        if let Some(Parsed::Header(length, source)) = whole {
            let header = &data[..length];
            assert_eq!(
                parse(header, accepted).ok(),
                whole,
                "data after the header changes the result"
            );
            assert!(
                source.is_none_or(|source| contains(header, source)),
                "{header:?} does not contain {source:?}"
            );
        }
    }
    let [v1, v2, any] = [ProxyProtocol::V1, ProxyProtocol::V2, ProxyProtocol::Any]
        .map(|accepted| parse(data, accepted).ok());
    if matches!(any, Some(Parsed::Header(..))) {
        assert!((v1 == any) != (v2 == any), "exactly one version matches");
    }
}

/// True if the header contains the address at the right position.
fn contains(header: &[u8], source: SocketAddr) -> bool {
    if let Ok(line) = std::str::from_utf8(header)
        && let Some(words) = line.strip_prefix("PROXY ")
    {
        let words: Vec<&str> = words.trim_end().split(' ').collect();
        let [_, address, _, port, _] = words[..] else {
            return false;
        };
        return address.parse() == Ok(source.ip()) && port == source.port().to_string();
    }

    let octets = match source {
        SocketAddr::V4(source) => source.ip().octets().to_vec(),
        SocketAddr::V6(source) => source.ip().octets().to_vec(),
    };
    let port_at = 16 + 2 * octets.len();
    header[16..].starts_with(&octets) && header[port_at..].starts_with(&source.port().to_be_bytes())
}
