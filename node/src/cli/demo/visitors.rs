//! Clients that send requests to the demo, so that there is some traffic to look at.

use std::{net::SocketAddr, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

const TIMEOUT: Duration = Duration::from_secs(2);

/// The paths that are requested in turn. Some need the API key, one is an attack, and the last
/// matches no route. The count is not a multiple of the node count, so each node gets each path.
const REQUESTS: [&str; 13] = [
    "GET /orders/7",
    "GET /private",
    "GET /news",
    "GET /greetings/ana",
    "GET /overview/7",
    "GET /private/report",
    "GET /search?q=shoes",
    "GET /orders/9",
    "GET /private",
    "GET /news",
    "GET /search?q=<script>alert(1)</script>",
    "GET /hello",
    "GET /files/7/..%2Fpasswords",
];

/// Sends requests to these nodes, until this is dropped.
pub(super) async fn visit(proxies: &[SocketAddr], key: &str) {
    tokio::join!(
        repeat(&REQUESTS, 10, proxies, key),
        // Enough for a guard to judge a change of this route in its shortest time.
        repeat(&["GET /orders/7"], 20, proxies, key),
        // Enough for each step of the canary to get its 100 requests in a minute.
        repeat(&["GET /cart"], 10, proxies, key),
    );
}

/// Sends the requests to the nodes in turn, each as another user.
async fn repeat(requests: &[&str], per_second: u32, proxies: &[SocketAddr], key: &str) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / per_second);
    let turns = requests.iter().cycle().zip(proxies.iter().cycle());
    for (user, (request, proxy)) in turns.enumerate() {
        ticks.tick().await;
        // A node may have been stopped on purpose.
        let _ = tokio::time::timeout(TIMEOUT, send(*proxy, request, key, user)).await;
    }
}

async fn send(proxy: SocketAddr, request: &str, key: &str, user: usize) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(proxy).await?;
    let head = format!(
        "{request} HTTP/1.1\r\nhost: {proxy}\r\nuser-agent: demo\r\nx-api-key: {key}\r\n\
         x-user: {user}\r\nconnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await?;
    stream.read_to_end(&mut Vec::new()).await.map(drop)
}
