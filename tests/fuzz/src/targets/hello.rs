//! ClientHello parsing for TCP routes. The result must not depend on packet boundaries, no byte
//! after the last record may be read, and another parser must find the same host name. The first
//! input byte is the read size, and the rest is the stream. The input is also parsed as a session
//! ticket, which is part of a ClientHello.

use std::sync::LazyLock;

use gateway_core::tls::tickets::{ClientAuthContext, Tickets};
use gateway_proxy::fuzzing::{HelloOutcome, client_hello};
use rustls::server::ProducesTickets;

use crate::Input;

/// A ticketer for TLS sessions with a fixed secret.
static TICKETER: LazyLock<Box<dyn ProducesTickets>> = LazyLock::new(|| {
    let tickets = Tickets::new(true).with_secret(Some(&[7; 32]));
    Box::new(tickets.for_context(ClientAuthContext::NO_CLIENT))
});

pub(super) fn fuzz(data: &[u8]) {
    check_ticket(data);
    let mut input = Input(data);
    let cut = usize::from(input.byte());
    let stream = input.0;
    let HelloOutcome {
        server_name: found,
        bytes_read: read,
    } = client_hello([stream]);
    for piece in [1, cut + 1] {
        let HelloOutcome {
            server_name: again,
            bytes_read: read_again,
        } = client_hello(stream.chunks(piece));
        assert_eq!(
            again, found,
            "the result differs for pieces of {piece} bytes"
        );
        // For an invalid ClientHello, the number of bytes consumed depends on the read size.
        assert!(
            found.is_err() || read_again == read,
            "another number of bytes is read for pieces of {piece} bytes"
        );
    }

    let Ok(host) = found else { return };
    let (message, end) = message(stream).expect("the stream contains a complete message");
    assert_eq!(
        read, end,
        "bytes after the ClientHello were read, or too few"
    );

    if let Some(host) = host {
        let named = find_server_name(&message).expect("the ClientHello contains a host name");
        // rustls removes the dot at the end of an absolute name.
        let named = named.strip_suffix(b".").unwrap_or(&named);
        assert!(
            named.eq_ignore_ascii_case(host.as_bytes()),
            "the host name is {named:?} and not {host}"
        );
    }
}

/// Fuzzer input must never be a valid ticket, nor may a modified or truncated real ticket.
fn check_ticket(bytes: &[u8]) {
    assert_eq!(
        TICKETER.decrypt(bytes),
        None,
        "a forged ticket was accepted"
    );

    let [at, bits, session @ ..] = &bytes[..bytes.len().min(64)] else {
        return;
    };
    let mut ticket = TICKETER.encrypt(session).expect("the secret is set");
    assert_eq!(TICKETER.decrypt(&ticket).as_deref(), Some(session));

    let at = usize::from(*at) % ticket.len();
    assert_eq!(
        TICKETER.decrypt(&ticket[..at]),
        None,
        "a part of a ticket was accepted"
    );

    ticket[at] ^= (*bits).max(1);
    assert_eq!(
        TICKETER.decrypt(&ticket),
        None,
        "a changed ticket was accepted"
    );
}

/// Returns the first handshake message, and the end of its last record.
fn message(stream: &[u8]) -> Option<(Vec<u8>, usize)> {
    let mut message = Vec::new();
    let mut at = 0;
    loop {
        let header = stream.get(at..at + 5)?;
        let length = usize::from(header[3]) << 8 | usize::from(header[4]);
        message.extend_from_slice(stream.get(at + 5..at + 5 + length)?);
        at += 5 + length;
        if let [_, high, middle, low, ..] = message[..] {
            let wanted =
                4 + (usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low));
            if message.len() >= wanted {
                message.truncate(wanted);
                return Some((message, at));
            }
        }
    }
}

/// Returns the SNI host name (extension 0) of a ClientHello (RFC 8446, section 4.1.2; RFC 6066,
/// section 3).
fn find_server_name(message: &[u8]) -> Option<Vec<u8>> {
    // Skips the header of the message, the version and the random number.
    let mut rest = message.get(4 + 2 + 32..)?;
    let mut part = |of_length: usize| {
        let (length, after) = rest.split_at_checked(of_length)?;
        let length = length
            .iter()
            .fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        let (part, after) = after.split_at_checked(length)?;
        rest = after;
        Some(part)
    };
    let _session = part(1)?;
    let _ciphers = part(2)?;
    let _compression = part(1)?;
    let mut extensions = part(2)?;
    while let [kind @ .., _, _] = extensions.get(..4)? {
        let kind = u16::from_be_bytes(kind.try_into().ok()?);
        let length = usize::from(extensions[2]) << 8 | usize::from(extensions[3]);
        let body = extensions.get(4..4 + length)?;
        if kind == 0 {
            // The list begins with a name of type 0. Entries of unknown types may follow.
            let [_, _, 0, high, low, names @ ..] = body else {
                return None;
            };
            return names
                .get(..usize::from(*high) << 8 | usize::from(*low))
                .map(<[u8]>::to_vec);
        }
        extensions = &extensions[4 + length..];
    }
    None
}
