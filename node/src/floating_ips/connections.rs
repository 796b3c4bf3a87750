//! Finds open connections in the kernel's table. Only the kernel knows the handshakes, the
//! connections that wait to be accepted, and the closed ones whose last bytes are unacknowledged.

use std::{
    collections::{BTreeSet, HashMap},
    fs::File,
    io::{self, BufRead, BufReader},
    net::{IpAddr, SocketAddr},
    ops::ControlFlow,
};

use base::hex;

/// The states in which the client still needs this machine: `ESTABLISHED`, `SYN_RECV`, `FIN_WAIT1`,
/// `CLOSE_WAIT`, `LAST_ACK` and `CLOSING` (`include/net/tcp_states.h` of Linux).
const OPEN_STATES: [&str; 6] = ["01", "03", "04", "08", "09", "0B"];
/// A connection counts as long from this age on. A handover could abort its request.
const LONG_MS: u64 = 2_000;
const LOCAL_COLUMN: usize = 1;
const REMOTE_COLUMN: usize = 2;
const STATE_COLUMN: usize = 3;
/// The columns that count unanswered retransmissions, and unanswered keepalive or window probes.
const UNANSWERED_COLUMNS: [usize; 2] = [6, 8];

/// Returns the addresses that have no open connection at these ports. Blocks. If the table can't
/// be read, it returns none, so that a handover takes its full time.
pub(super) fn without_connections(
    mut addresses: BTreeSet<IpAddr>,
    ports: &[u16],
) -> BTreeSet<IpAddr> {
    let scanned = scan(|Connection { local, .. }| {
        if ports.contains(&local.port()) {
            addresses.remove(&local.ip());
        }
        if addresses.is_empty() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    match scanned {
        Ok(()) => addresses,
        Err(_) => BTreeSet::new(),
    }
}

/// Returns the remote addresses that have open connections, of which none is stalled. Blocks.
/// One stalled connection is enough, because idle ones look healthy long after their path has
/// failed.
pub(super) fn answering_peers() -> BTreeSet<SocketAddr> {
    let mut healthy = BTreeSet::new();
    let mut stalled = BTreeSet::new();
    let _ = scan(|connection| {
        if connection.is_stalled {
            stalled.insert(connection.remote);
        } else {
            healthy.insert(connection.remote);
        }
        ControlFlow::Continue(())
    });
    &healthy - &stalled
}

/// When each open connection starts to count as long, in milliseconds, by its local and remote
/// address. `None` before the first scan.
#[derive(Default)]
pub(super) struct Ages(Option<HashMap<(SocketAddr, SocketAddr), u64>>);

impl Ages {
    /// Returns the addresses with a long connection. Blocks. The connections of the first call
    /// count as long, because their age is unknown.
    pub(super) fn find_long(&mut self, ports: &[u16], now_ms: u64) -> BTreeSet<IpAddr> {
        let mut open = HashMap::new();
        let mut long = BTreeSet::new();
        let _ = scan(|Connection { local, remote, .. }| {
            if !ports.contains(&local.port()) {
                return ControlFlow::Continue(());
            }

            let key = (local, remote);
            let long_at = match &self.0 {
                Some(previous) => previous.get(&key).copied().unwrap_or(now_ms + LONG_MS),
                None => 0,
            };
            if long_at <= now_ms {
                long.insert(local.ip());
            }
            open.insert(key, long_at);
            ControlFlow::Continue(())
        });
        self.0 = Some(open);
        long
    }
}

/// Calls `on_connection` with each open connection. `Break` skips the rest of an address family.
fn scan(mut on_connection: impl FnMut(Connection) -> ControlFlow<()>) -> io::Result<()> {
    scan_table("/proc/self/net/tcp", &mut on_connection)?;
    match scan_table("/proc/self/net/tcp6", on_connection) {
        // The file is missing if IPv6 is disabled.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn scan_table(
    path: &str,
    mut on_connection: impl FnMut(Connection) -> ControlFlow<()>,
) -> io::Result<()> {
    for line in BufReader::new(File::open(path)?).lines() {
        if let Some(connection) = parse_open(&line?)
            && on_connection(connection).is_break()
        {
            break;
        }
    }
    Ok(())
}

struct Connection {
    local: SocketAddr,
    remote: SocketAddr,
    /// True if at least two attempts in a row have no answer. A single one may be in flight.
    is_stalled: bool,
}

/// Parses a line of the table, if the connection is open
/// (`Documentation/networking/proc_net_tcp.rst` of Linux).
fn parse_open(line: &str) -> Option<Connection> {
    let column = |index: usize| line.split_ascii_whitespace().nth(index);
    if !OPEN_STATES.contains(&column(STATE_COLUMN)?) {
        return None;
    }

    let mut unanswered = UNANSWERED_COLUMNS.into_iter().filter_map(column);
    // Tests for a count above 1. One column is zero-padded hexadecimal, and the other decimal.
    let is_stalled = unanswered.any(|count| !matches!(count.trim_start_matches('0'), "" | "1"));
    Some(Connection {
        local: parse_address(column(LOCAL_COLUMN)?)?,
        remote: parse_address(column(REMOTE_COLUMN)?)?,
        is_stalled,
    })
}

fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    // The kernel prints each four bytes as a number in the byte order of the machine. On a
    // little-endian machine, `0100007F:0050` is 127.0.0.1:80.
    let words = hex::decode(&ip.to_ascii_lowercase())?;
    let octets: Vec<u8> = words
        .as_chunks()
        .0
        .iter()
        .flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes())
        .collect();

    let ip = match <[u8; 4]>::try_from(&octets[..]) {
        Ok(ipv4) => IpAddr::from(ipv4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&octets[..]).ok()?),
    };
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(SocketAddr::new(ip.to_canonical(), port))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// The table covers the whole machine, where other addresses may use the same port. So each
    /// test listens at an address of its own, and looks only at that one.
    fn listen(own: u8) -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind(SocketAddr::from(([127, 0, 71, own], 0))).unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[test]
    fn a_connection_that_waits_to_be_accepted_is_open_and_a_listener_is_not() {
        let (_listener, local) = listen(2);
        let (_unused, other) = listen(3);
        let all = BTreeSet::from([local.ip(), other.ip()]);
        assert_eq!(without_connections(all.clone(), &[local.port()]), all);
        let _client = TcpStream::connect(local).unwrap();
        assert_eq!(
            without_connections(all.clone(), &[local.port()]),
            BTreeSet::from([other.ip()])
        );
        assert_eq!(without_connections(all.clone(), &[0]), all);
    }

    #[test]
    fn a_connection_is_long_after_two_seconds_or_if_its_age_is_unknown() {
        let (_listener, local) = listen(4);
        let mut ages = Ages::default();
        let has_long = |ages: &mut Ages, now_ms| {
            ages.find_long(&[local.port()], now_ms)
                .contains(&local.ip())
        };
        assert!(!has_long(&mut ages, 0));
        let _client = TcpStream::connect(local).unwrap();
        assert_eq!(
            [100, 2_000, 2_100].map(|now_ms| has_long(&mut ages, now_ms)),
            [false, false, true]
        );
        assert!(has_long(&mut Ages::default(), 0));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn an_ipv4_client_of_an_ipv6_listener_has_its_ipv4_address() {
        let line = |state| {
            format!(
                "0: 0000000000000000FFFF0000640200C0:0050 010200C0:C000 {state} 00000000:00000000"
            )
        };
        assert_eq!(
            parse_open(&line("04")).map(|open| open.local),
            "192.0.2.100:80".parse().ok()
        );
        assert!(parse_open(&line("06")).is_none());
    }

    #[test]
    fn a_connection_is_stalled_after_two_unanswered_retransmissions_or_probes() {
        for (retransmissions, probes, expected) in [
            (0, 0, false),
            (1, 1, false),
            (2, 0, true),
            (10, 0, true),
            (0, 2, true),
        ] {
            let start = "0: 0100007F:C000 0200007F:0050 01 00000200:00000000 01:00000014";
            let line = format!("{start} {retransmissions:08X} 1000 {probes} 4711");
            assert_eq!(parse_open(&line).unwrap().is_stalled, expected, "{line}");
        }
    }

    #[test]
    fn a_target_that_refuses_new_connections_answers_while_it_has_an_open_one() {
        let (listener, target) = listen(1);
        assert!(!answering_peers().contains(&target));
        let _ends = (
            TcpStream::connect(target).unwrap(),
            listener.accept().unwrap(),
        );
        drop(listener);
        assert!(answering_peers().contains(&target));
    }
}
