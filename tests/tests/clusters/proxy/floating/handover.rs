//! A node that stops hands its addresses over, and no request fails.

use std::{
    io::{self, BufReader, ErrorKind},
    net::{IpAddr, SocketAddr, TcpStream},
};

use phalanx_tests::{Load, http, load::Client, namespace::in_own_network, until, until_true};

use super::{
    http2,
    lan::PORT,
    site::{ALL, Site},
    target,
};

/// How long the target takes for the requests of a client, in turn.
const DELAYS_MS: [u64; 5] = [10, 1000, 50, 300, 10];
/// More requests per second than the target answers, so that no connection is ever idle.
const RATE: u32 = 1000;

/// Returns a client that calls `get` with the path of each request, and checks the body.
fn client(
    kind: &'static str,
    ip: IpAddr,
    mut get: impl FnMut(&str) -> io::Result<Vec<u8>> + Send + 'static,
) -> Client {
    let mut delays_ms = DELAYS_MS.into_iter().cycle();
    Box::new(move || {
        let path = target::path(ip, delays_ms.next().unwrap());
        match get(&path) {
            Ok(body) if body == target::BODY.as_bytes() => Ok(()),
            Ok(body) => Err(format!(
                "{kind}, {ip}, {path}: {}",
                String::from_utf8_lossy(&body)
            )),
            Err(error) => Err(format!("{kind}, {ip}, {path}: {error}")),
        }
    })
}

fn clients(ip: IpAddr) -> [Client; 3] {
    let proxy = SocketAddr::new(ip, PORT);
    let mut kept = None;
    let mut kept_http2 = None;
    [
        client("new connections", ip, move |path| {
            Ok(http::get(proxy, path, &[])?.body)
        }),
        client("a kept connection", ip, move |path| {
            Ok(http::get_on(&mut kept, proxy, path)?.body)
        }),
        client("HTTP/2", ip, move |path| {
            http2::get_on(&mut kept_http2, proxy, path)
        }),
    ]
}

/// Opens a WebSocket through this node, on one of the addresses.
fn open_websocket(site: &Site, index: usize, ips: [IpAddr; 4]) -> BufReader<TcpStream> {
    let open = |ip: IpAddr| {
        let mut stream = http::connect(SocketAddr::new(ip, PORT)).unwrap();
        let answer = http::exchange(
            &mut stream,
            "GET",
            &target::path(ip, 0),
            &target::HANDSHAKE,
            b"",
        )
        .unwrap();
        assert_eq!(answer.status, 101, "{answer:?}");
        site.machines[index]
            .owns(target::source(&answer).unwrap())
            .then_some(stream)
    };
    until("the node has a WebSocket", || {
        ips.into_iter().find_map(open)
    })
}

fn wait_until_spread(site: &Site, ips: [IpAddr; 4]) {
    // Then the numbers of four addresses on three nodes differ by 1.
    until_true("each node holds an address", || {
        let holders = ips.map(|ip| site.wait_for_holder(ip));
        ALL.iter().all(|index| holders.contains(index))
    });
}

#[test]
#[ignore = "needs ip and user namespaces: run `cargo xtask test`"]
fn no_request_fails_while_all_nodes_restart_in_turn() {
    in_own_network(
        "proxy::floating::handover::no_request_fails_while_all_nodes_restart_in_turn",
        || {
            let mut site = Site::form();
            let ips = [
                site.add("four-a", "192.0.2.100"),
                site.add("four-b", "192.0.2.101"),
                site.add("six-a", "2001:db8::100"),
                site.add("six-b", "2001:db8::101"),
            ];
            wait_until_spread(&site, ips);

            let load = Load::start_clients(ips.into_iter().flat_map(clients).collect(), RATE);
            for index in ALL {
                load.wait_for_requests(50);
                let mut websocket = open_websocket(&site, index, ips);
                assert!(site.nodes[index].stop().success());
                let ended = io::copy(&mut websocket, &mut io::sink()).map_err(|error| error.kind());
                assert!(
                    matches!(ended, Ok(_) | Err(ErrorKind::ConnectionReset)),
                    "it is still open: {ended:?}"
                );
                site.nodes[index].start();
                site.wait_until_whole();
            }

            wait_until_spread(&site, ips);
            load.wait_for_requests(50);
            load.stop_without_failure();
        },
    );
}
