//! Finds open connections in the kernel's table. Only the kernel knows the handshakes, the
//! connections that wait to be accepted, and the closed ones whose last bytes are unacknowledged.

use std::{
    collections::{BTreeSet, HashMap},
    fs::File,
    io::{self, BufRead, BufReader},
    net::{IpAddr, SocketAddr},
};

use base::hex;

/// The states in which the client still needs this machine: `ESTABLISHED`, `SYN_RECV`, `FIN_WAIT1`,
/// `CLOSE_WAIT`, `LAST_ACK` and `CLOSING` (`include/net/tcp_states.h` of Linux).
const OPEN_STATES: [&str; 6] = ["01", "03", "04", "08", "09", "0B"];
/// A handover may cut a request that takes longer.
const LONG_MS: u64 = 2_000;

/// Returns the addresses that have no open connection at these ports. Blocks. If the table can't
/// be read, it returns none, so that a handover takes its full time.
pub(super) fn without_connections(mut addresses: BTreeSet<IpAddr>, ports: &[u16]) -> BTreeSet<IpAddr> {
    let is_read = scan(ports, |local, _| {
        addresses.remove(&local.ip());
        !addresses.is_empty()
    });
    if is_read { addresses } else { BTreeSet::new() }
}

/// When each open connection starts to count as long, by its local and remote address.
#[derive(Default)]
pub(super) struct Ages(Option<HashMap<(SocketAddr, String), u64>>);

impl Ages {
    /// Returns the addresses with a long connection. Blocks. The connections of the first call count
    /// as long, because their age is unknown.
    pub(super) fn find_long(&mut self, ports: &[u16], now_ms: u64) -> BTreeSet<IpAddr> {
        let (mut open, mut long) = (HashMap::new(), BTreeSet::new());
        scan(ports, |local, remote| {
            let key = (local, remote.to_owned());
            let long_at =
                self.0.as_ref().map_or(0, |known| known.get(&key).copied().unwrap_or(now_ms + LONG_MS));
            long.extend((long_at <= now_ms).then_some(local.ip()));
            open.insert(key, long_at);
            true
        });
        self.0 = Some(open);
        long
    }
}

/// Calls `visit` with the local and the remote address of each open connection at these ports, until
/// it returns `false`. Returns `false` if the table can't be read.
fn scan(ports: &[u16], mut visit: impl FnMut(SocketAddr, &str) -> bool) -> bool {
    let mut read = |path| -> io::Result<()> {
        for line in BufReader::new(File::open(path)?).lines() {
            let line = line?;
            if let Some(local) = open_local_address(&line).filter(|local| ports.contains(&local.port()))
                && !visit(local, line.split_ascii_whitespace().nth(2).unwrap_or_default())
            {
                break;
            }
        }
        Ok(())
    };
    // The second file is missing if IPv6 is disabled.
    let scanned =
        read("/proc/self/net/tcp").map(|()| read("/proc/self/net/tcp6").map_err(|error| error.kind()));
    matches!(scanned, Ok(Ok(()) | Err(io::ErrorKind::NotFound)))
}

/// Returns the local address in a line of the table, if the connection is open
/// (`Documentation/networking/proc_net_tcp.rst` of Linux).
fn open_local_address(line: &str) -> Option<SocketAddr> {
    let mut columns = line.split_ascii_whitespace();
    let (ip, port) = columns.nth(1)?.split_once(':')?;
    columns.nth(1).filter(|state| OPEN_STATES.contains(state))?;
    // The kernel prints each four bytes as a number in the byte order of the machine.
    let words = hex::decode(&ip.to_ascii_lowercase())?;
    let octets: Vec<u8> =
        words.as_chunks().0.iter().flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes()).collect();
    let ipv4 = <[u8; 4]>::try_from(&octets[..]).map(IpAddr::from);
    let ip = ipv4.or_else(|_| <[u8; 16]>::try_from(&octets[..]).map(IpAddr::from)).ok()?;
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_connection_that_waits_to_be_accepted_is_open_and_a_listener_is_not() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let local = listener.local_addr().unwrap();
        let all = BTreeSet::from([local.ip(), IpAddr::from([127, 0, 0, 2])]);
        assert_eq!(without_connections(all.clone(), &[local.port()]), all);
        let _client = TcpStream::connect(local).unwrap();
        assert_eq!(without_connections(all.clone(), &[local.port()]).len(), 1);
        assert_eq!(without_connections(all.clone(), &[0]), all);
    }

    #[test]
    fn a_connection_is_long_after_two_seconds_or_if_its_age_is_unknown() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (local, mut ages) = (listener.local_addr().unwrap(), Ages::default());
        assert!(ages.find_long(&[local.port()], 0).is_empty());
        let _client = TcpStream::connect(local).unwrap();
        assert_eq!(
            [100, 2_000, 2_100].map(|now_ms| ages.find_long(&[local.port()], now_ms).len()),
            [0, 0, 1]
        );
        assert_eq!(Ages::default().find_long(&[local.port()], 0).len(), 1);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn an_ipv4_client_of_an_ipv6_listener_has_its_ipv4_address() {
        let line =
            |state| format!("0: 0000000000000000FFFF0000640200C0:0050 00:C000 {state} 00000000:00000000");
        assert_eq!(open_local_address(&line("04")), "192.0.2.100:80".parse().ok());
        assert_eq!(open_local_address(&line("06")), None);
    }
}
