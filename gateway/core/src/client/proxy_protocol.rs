//! The PROXY protocol, versions 1 and 2. A proxy in front of the gateway uses it to send the
//! client's address at the beginning of a connection
//! (<https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>).

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use tokio::{io::AsyncReadExt, net::TcpStream};

/// The accepted versions of the PROXY protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyProtocol {
    /// Version 1, a line of text.
    V1,
    /// Version 2, a binary header.
    V2,
    /// Both versions.
    Any,
}

/// The first bytes of a header of version 2 (section 2.2).
const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// The first bytes of a header of version 1 (section 2.1).
const V1_PREFIX: &[u8] = b"PROXY ";
/// The maximum length of a header of version 1, including CR and LF (section 2.1).
const V1_BYTES_MAX: usize = 107;
/// The length of the fixed part of a header of version 2.
const V2_HEAD_BYTES: usize = 16;
/// The maximum length of an accepted header of version 2, including its additional fields (TLVs).
/// Real headers are far shorter.
const V2_BYTES_MAX: usize = 4_096;

// The byte of version 2 that has the version and the command (section 2.2).
const COMMAND_LOCAL: u8 = 0x20;
const COMMAND_PROXY: u8 = 0x21;

// The byte of version 2 that has the address family and the transport protocol (section 2.2).
const FAMILY_UNSPECIFIED: u8 = 0x00;
const FAMILY_TCP4: u8 = 0x11;
const FAMILY_TCP6: u8 = 0x21;

/// The result of parsing the beginning of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parsed {
    /// The header is incomplete.
    Incomplete,
    /// The length of the header in bytes, and the client's address. The address is `None` if the
    /// proxy itself is the client, or does not know it.
    Header(usize, Option<SocketAddr>),
}

/// The connection does not begin with an accepted header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no PROXY header")]
pub struct Malformed;

/// Parses the header at the beginning of these bytes.
///
/// # Errors
///
/// Fails if the bytes can't be the beginning of a header of an accepted version.
pub fn parse(bytes: &[u8], accepted: ProxyProtocol) -> Result<Parsed, Malformed> {
    // The bytes may still be shorter than the prefix.
    let may_start_with = |prefix: &[u8]| bytes.starts_with(prefix) || prefix.starts_with(bytes);
    match accepted {
        ProxyProtocol::V1 | ProxyProtocol::Any if may_start_with(V1_PREFIX) => parse_v1(bytes),
        ProxyProtocol::V2 | ProxyProtocol::Any if may_start_with(V2_SIGNATURE) => parse_v2(bytes),
        _ => Err(Malformed),
    }
}

/// Parses a line such as `PROXY TCP4 192.0.2.1 192.0.2.2 56324 443\r\n`.
fn parse_v1(bytes: &[u8]) -> Result<Parsed, Malformed> {
    let candidate = &bytes[..bytes.len().min(V1_BYTES_MAX)];
    let Some(line_feed) = memchr::memchr(b'\n', candidate) else {
        return if candidate.len() < V1_BYTES_MAX {
            Ok(Parsed::Incomplete)
        } else {
            Err(Malformed)
        };
    };

    let line = candidate[..line_feed]
        .strip_suffix(b"\r")
        .ok_or(Malformed)?;
    let line = std::str::from_utf8(line).map_err(|_| Malformed)?;
    let mut words = line.split(' ').skip(1);
    let source = match words.next() {
        // The receiver must ignore the rest of the line.
        Some("UNKNOWN") => return Ok(Parsed::Header(line_feed + 1, None)),
        Some("TCP4") => parse_v1_source::<Ipv4Addr>(&mut words)?,
        Some("TCP6") => parse_v1_source::<Ipv6Addr>(&mut words)?,
        _ => return Err(Malformed),
    };
    if words.next().is_some() {
        return Err(Malformed);
    }
    Ok(Parsed::Header(line_feed + 1, Some(source)))
}

/// Parses source address, destination address, source port and destination port. Returns the
/// source.
fn parse_v1_source<'w, A>(
    words: &mut impl Iterator<Item = &'w str>,
) -> Result<SocketAddr, Malformed>
where
    A: std::str::FromStr + Into<IpAddr>,
{
    let source: A = parse_address(words.next())?;
    let _destination: A = parse_address(words.next())?;
    let source_port = parse_port(words.next())?;
    let _destination_port = parse_port(words.next())?;
    Ok(SocketAddr::new(source.into(), source_port))
}

fn parse_address<A: std::str::FromStr>(word: Option<&str>) -> Result<A, Malformed> {
    word.ok_or(Malformed)?.parse().map_err(|_| Malformed)
}

/// Parses a decimal port without sign and leading zeros.
fn parse_port(word: Option<&str>) -> Result<u16, Malformed> {
    let word = word.ok_or(Malformed)?;
    let has_leading_zero = word.starts_with('0') && word != "0";
    if has_leading_zero || !word.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Malformed);
    }
    word.parse().map_err(|_| Malformed)
}

fn parse_v2(bytes: &[u8]) -> Result<Parsed, Malformed> {
    let Some((head, rest)) = bytes.split_first_chunk::<V2_HEAD_BYTES>() else {
        return Ok(Parsed::Incomplete);
    };
    let [.., command, family, length_high, length_low] = *head;
    let length = usize::from(u16::from_be_bytes([length_high, length_low]));
    if V2_HEAD_BYTES + length > V2_BYTES_MAX {
        return Err(Malformed);
    }

    let Some(addresses) = rest.get(..length) else {
        // Don't wait for the rest of a header that is already known to be invalid.
        return match command {
            COMMAND_LOCAL | COMMAND_PROXY => Ok(Parsed::Incomplete),
            _ => Err(Malformed),
        };
    };

    let source = match (command, family) {
        // The proxy itself is the client, for example for a health check.
        (COMMAND_LOCAL, _) => None,
        (COMMAND_PROXY, FAMILY_UNSPECIFIED) => None,
        (COMMAND_PROXY, FAMILY_TCP4) => Some(parse_v2_source::<4>(addresses)?),
        (COMMAND_PROXY, FAMILY_TCP6) => Some(parse_v2_source::<16>(addresses)?),
        _ => return Err(Malformed),
    };
    Ok(Parsed::Header(V2_HEAD_BYTES + length, source))
}

/// Parses two addresses of `N` bytes each, and two ports. Returns the source.
fn parse_v2_source<const N: usize>(bytes: &[u8]) -> Result<SocketAddr, Malformed>
where
    IpAddr: From<[u8; N]>,
{
    let (source, rest) = bytes.split_first_chunk::<N>().ok_or(Malformed)?;
    let (_destination, rest) = rest.split_first_chunk::<N>().ok_or(Malformed)?;
    let (source_port, rest) = rest.split_first_chunk::<2>().ok_or(Malformed)?;
    let _destination_port = rest.first_chunk::<2>().ok_or(Malformed)?;
    Ok(SocketAddr::new(
        IpAddr::from(*source),
        u16::from_be_bytes(*source_port),
    ))
}

/// Reads the header from the connection, and no byte after it. Returns the client's address.
///
/// # Errors
///
/// Fails if the header is malformed, or if the connection fails or ends before the header does.
pub async fn read(
    stream: &mut TcpStream,
    accepted: ProxyProtocol,
) -> io::Result<Option<SocketAddr>> {
    let malformed = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let mut header = Vec::with_capacity(V1_BYTES_MAX);
    loop {
        // Peek first: only the parser can tell how many of the bytes belong to the header.
        let consumed = header.len();
        header.resize(consumed + V1_BYTES_MAX, 0);
        let peeked = stream.peek(&mut header[consumed..]).await?;
        header.truncate(consumed + peeked);
        if peeked == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        match parse(&header, accepted).map_err(malformed)? {
            Parsed::Incomplete => {
                // Consume the peeked bytes, so that the next peek waits for new data.
                stream.read_exact(&mut header[consumed..]).await?;
            }
            Parsed::Header(end, source) => {
                // Bytes after the header stay in the socket.
                stream.read_exact(&mut header[consumed..end]).await?;
                return Ok(source);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::{io::AsyncWriteExt, net::TcpListener};

    use super::*;

    fn v2_header(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
        let length = u16::try_from(body.len()).unwrap().to_be_bytes();
        [&V2_SIGNATURE[..], &[command, family], &length, body].concat()
    }

    #[test]
    fn headers_of_version_1_are_parsed() {
        for (line, source) in [
            (
                "PROXY TCP4 192.0.2.1 192.0.2.2 56324 443\r\n",
                Some("192.0.2.1:56324"),
            ),
            (
                "PROXY TCP6 2001:db8::1 2001:db8::2 1 65535\r\n",
                Some("[2001:db8::1]:1"),
            ),
            ("PROXY UNKNOWN\r\n", None),
            ("PROXY UNKNOWN ffff::1 ffff::2 65535 65535\r\n", None),
        ] {
            let source = source.map(|source| source.parse().unwrap());
            assert_eq!(
                parse(line.as_bytes(), ProxyProtocol::Any),
                Ok(Parsed::Header(line.len(), source)),
                "{line:?}"
            );

            let with_request = format!("{line}GET / HTTP/1.1\r\n");
            assert_eq!(
                parse(with_request.as_bytes(), ProxyProtocol::V1),
                Ok(Parsed::Header(line.len(), source))
            );

            for end in 0..line.len() {
                assert_eq!(
                    parse(&line.as_bytes()[..end], ProxyProtocol::V1),
                    Ok(Parsed::Incomplete),
                    "{line:?} {end}"
                );
            }
            assert_eq!(parse(line.as_bytes(), ProxyProtocol::V2), Err(Malformed));
        }
    }

    #[test]
    fn malformed_headers_of_version_1_are_rejected() {
        for line in [
            "GET / HTTP/1.1\r\n",
            "proxy TCP4 192.0.2.1 192.0.2.2 1 2\r\n",
            "PROXY TCP4 192.0.2.1 192.0.2.2 1 2\n",
            "PROXY TCP4 192.0.2.1 192.0.2.2 1\r\n",
            "PROXY TCP4 192.0.2.1 192.0.2.2 1 2 3\r\n",
            "PROXY TCP4 192.0.2.1  192.0.2.2 1 2\r\n",
            "PROXY TCP4 192.0.2.1 192.0.2.2 +1 2\r\n",
            "PROXY TCP4 192.0.2.1 192.0.2.2 01 2\r\n",
            "PROXY TCP4 192.0.2.1 192.0.2.2 65536 2\r\n",
            "PROXY TCP4 192.0.2.01 192.0.2.2 1 2\r\n",
            "PROXY TCP4 ::1 ::1 1 2\r\n",
            "PROXY TCP6 192.0.2.1 192.0.2.2 1 2\r\n",
            "PROXY UDP4 192.0.2.1 192.0.2.2 1 2\r\n",
            "PROXY TCP4 192.0.2.1 x 1 2\r\n",
            "PROXY TCP4 192.0.2.1 ::1 1 2\r\n",
            "PROXY TCP4 192.0.2.1 192.0.2.2 1 x\r\n",
            "PROXY UNKNOWN\n",
            "PROXYX TCP4 192.0.2.1 192.0.2.2 1 2\r\n",
            "PROXY \r\n",
            &format!("PROXY UNKNOWN {}\r\n", "x".repeat(100)),
        ] {
            assert_eq!(
                parse(line.as_bytes(), ProxyProtocol::Any),
                Err(Malformed),
                "{line:?}"
            );
        }
    }

    #[test]
    fn headers_of_version_2_are_parsed() {
        let v4 = [192, 0, 2, 1, 192, 0, 2, 2, 0xdc, 4, 1, 187];
        let v6 = [&Ipv6Addr::LOCALHOST.octets()[..], &[0; 16], &[0, 7, 0, 8]].concat();
        let tlv = [&v4[..], &[0x04, 0, 1, 0]].concat();
        for (header, source) in [
            (v2_header(0x21, 0x11, &v4), Some("192.0.2.1:56324")),
            (v2_header(0x21, 0x11, &tlv), Some("192.0.2.1:56324")),
            (v2_header(0x21, 0x21, &v6), Some("[::1]:7")),
            (v2_header(0x20, 0x00, &[]), None),
            (v2_header(0x20, 0x11, &v4), None),
            (v2_header(0x21, 0x00, &[1, 2, 3]), None),
        ] {
            let source = source.map(|source| source.parse().unwrap());
            assert_eq!(
                parse(&header, ProxyProtocol::Any),
                Ok(Parsed::Header(header.len(), source)),
                "{header:?}"
            );
            for end in 0..header.len() {
                assert_eq!(
                    parse(&header[..end], ProxyProtocol::V2),
                    Ok(Parsed::Incomplete),
                    "{end}"
                );
            }
            assert_eq!(parse(&header, ProxyProtocol::V1), Err(Malformed));
        }

        for header in [
            v2_header(0x11, 0x11, &v4),
            v2_header(0x22, 0x11, &v4),
            v2_header(0x21, 0x12, &v4),
            v2_header(0x21, 0x31, &[0; 216]),
            v2_header(0x21, 0x11, &v4[..11]),
            v2_header(0x21, 0x21, &v4),
            v2_header(0x20, 0x00, &[0; 4_096]),
        ] {
            assert_eq!(
                parse(&header, ProxyProtocol::Any),
                Err(Malformed),
                "{header:?}"
            );
        }
    }

    #[test]
    fn a_header_may_reach_the_size_limit_of_its_version_but_not_exceed_it() {
        let v1 =
            |bytes: usize| format!("PROXY UNKNOWN {}\r\n", "x".repeat(bytes - 16)).into_bytes();
        let v2 = |bytes: usize| v2_header(0x20, 0x00, &vec![0; bytes - 16]);
        for (header, want) in [
            (v1(107), Ok(Parsed::Header(107, None))),
            (v1(108), Err(Malformed)),
            (v2(4_096), Ok(Parsed::Header(4_096, None))),
            (v2(4_097), Err(Malformed)),
        ] {
            assert_eq!(parse(&header, ProxyProtocol::Any), want, "{}", header.len());
        }
    }

    #[test]
    fn an_invalid_header_of_version_2_is_rejected_before_its_end() {
        let mut wrong_signature = v2_header(0x20, 0x00, &[0; 12]);
        wrong_signature[11] = b'x';
        for header in [
            wrong_signature,
            v2_header(0x22, 0x00, &[0; 12]),
            v2_header(0x21, 0x11, &[0; 5_000]),
        ] {
            for arrived in [&header[..16], &header[..]] {
                assert_eq!(
                    parse(arrived, ProxyProtocol::V2),
                    Err(Malformed),
                    "{:?}",
                    &header[..16]
                );
            }
        }
    }

    #[tokio::test]
    async fn reading_ends_with_the_header_or_with_the_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // This header needs several reads.
        let header = v2_header(0x20, 0x00, &[0; 300]);
        for (sent, want, rest) in [
            ([&header[..], b"GET"].concat(), Ok(None), "GET"),
            (
                header[..200].to_vec(),
                Err(io::ErrorKind::UnexpectedEof),
                "",
            ),
        ] {
            let mut proxy = TcpStream::connect(listener.local_addr().unwrap())
                .await
                .unwrap();
            proxy.write_all(&sent).await.unwrap();
            drop(proxy);

            let (mut stream, _) = listener.accept().await.unwrap();
            let source = read(&mut stream, ProxyProtocol::V2).await;
            assert_eq!(source.map_err(|error| error.kind()), want);
            let mut unread = String::new();
            stream.read_to_string(&mut unread).await.unwrap();
            assert_eq!(unread, rest);
        }
    }

    proptest! {
        #[test]
        fn every_source_address_is_parsed(
            v6 in any::<bool>(),
            octets in any::<[u8; 16]>(),
            port in any::<u16>(),
        ) {
            let ip: IpAddr = if v6 {
                octets.into()
            } else {
                [octets[0], octets[1], octets[2], octets[3]].into()
            };
            let kind = if v6 { "TCP6" } else { "TCP4" };
            let line = format!("PROXY {kind} {ip} {ip} {port} {port}\r\n");
            let source = Some(SocketAddr::new(ip, port));
            prop_assert_eq!(
                parse(line.as_bytes(), ProxyProtocol::Any),
                Ok(Parsed::Header(line.len(), source))
            );
        }

        /// A header may arrive in any number of pieces.
        #[test]
        fn later_bytes_do_not_change_a_parsed_header(
            begin in prop_oneof![
                Just(&b"PROXY "[..]),
                Just(&b"PROXY TCP4 "[..]),
                Just(&V2_SIGNATURE[..]),
                Just(&b""[..]),
            ],
            rest in prop::collection::vec(any::<u8>(), 0..64),
            cut in 0..64_usize,
        ) {
            let bytes = [begin, &rest].concat();
            let whole = parse(&bytes, ProxyProtocol::Any);
            let part = parse(&bytes[..cut.min(bytes.len())], ProxyProtocol::Any);
            match part {
                Ok(Parsed::Incomplete) => {}
                known => prop_assert_eq!(whole, known),
            }
            if let Ok(Parsed::Header(end, _)) = whole {
                prop_assert!(end <= bytes.len());
            }
        }
    }
}
