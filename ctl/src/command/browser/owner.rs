//! Identifies the local user who opened a TCP connection.

use std::net::SocketAddr;

const ROOT_UID: &str = "0";
/// The remote address of a listening socket in the kernel's table.
const NO_REMOTE_ADDRESS: &str = "00000000:0000";

/// True if the connection from `client` belongs to root, or to the user who listens at `server`.
/// Also true on systems other than Linux, which don't report the owner.
pub(super) fn is_same_user(server: SocketAddr, client: SocketAddr) -> bool {
    match std::fs::read_to_string("/proc/net/tcp") {
        Ok(table) => is_same_user_in(&table, server, client),
        // Fail closed: another user can provoke other errors, such as running out of descriptors.
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

fn is_same_user_in(table: &str, server: SocketAddr, client: SocketAddr) -> bool {
    let server = format_address(server);
    let client = format_address(client);
    let server_owner = find_socket_owner(table, &server, NO_REMOTE_ADDRESS);
    find_socket_owner(table, &client, &server)
        .is_some_and(|user| user == ROOT_UID || Some(user) == server_owner)
}

/// Formats an address as the kernel's socket table does (proc_net(5)).
fn format_address(address: SocketAddr) -> String {
    match address {
        SocketAddr::V4(address) => {
            let ip = u32::from_ne_bytes(address.ip().octets());
            format!("{ip:08X}:{:04X}", address.port())
        }
        // The table lists only IPv4 sockets, and an empty string matches none.
        SocketAddr::V6(_) => String::new(),
    }
}

/// Returns the user id that owns the socket with these addresses.
fn find_socket_owner<'t>(table: &'t str, local: &str, remote: &str) -> Option<&'t str> {
    for line in table.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [_, from, to, _, _, _, _, user, _, inode, ..] = columns[..] else {
            continue;
        };
        // Skip closed sockets: they have no inode, and are listed as owned by root.
        if from == local && to == remote && inode != "0" {
            return Some(user);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_open_connections_of_the_same_user_and_of_root_count() {
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let row = |local: u16, remote: &str, user: u32, inode: u32| {
            format!(
                "0: {} {remote} 01 0:0 0:0 0 {user} 0 {inode} 1\n",
                format_address(address(local))
            )
        };
        let mut table = row(80, "00000000:0000", 1000, 7);
        for (port, user, inode) in [(1, 1000, 8), (2, 0, 9), (3, 1001, 10), (4, 0, 0)] {
            table.push_str(&row(port, &format_address(address(80)), user, inode));
        }
        let found = [1, 2, 3, 4, 5].map(|port| is_same_user_in(&table, address(80), address(port)));
        assert_eq!(found, [true, true, false, false, false]);
    }

    #[test]
    fn a_connection_of_this_process_is_recognised() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(is_same_user(
            client.peer_addr().unwrap(),
            client.local_addr().unwrap()
        ));
    }
}
