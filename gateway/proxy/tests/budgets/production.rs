//! Counts the allocations of a request as in `cargo xtask bench production`.

use std::{
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    sync::{Arc, mpsc::sync_channel},
    time::Duration,
};

use aws_lc_rs::hmac;
use gateway_proxy::{AccessLog, Destination};
use model::{Config, Kind, config::Secrets, key};
use rustls::{ClientConnection, Stream, version::TLS13};
use rustls_pki_types::ServerName;
use serde_json::json;
use stats_alloc::Region;

use crate::{
    ALLOCATOR,
    clients::{TestCertificate, client_config, self_signed},
    read_message, start_target,
    support::{settings, start_config, with},
};

const REQUESTS: usize = 500;
const HOST: &str = "api.example";
const PEPPER: [u8; 32] = [7; 32];
const BROWSER_HEADERS: &str = "\
    User-Agent: Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/140.0\r\n\
    Accept: application/json\r\n\
    Accept-Language: en-GB,en;q=0.5\r\n\
    Accept-Encoding: gzip, br\r\n\
    Referer: https://app.example/orders\r\n\
    Origin: https://app.example\r\n\
    Sec-Fetch-Mode: cors\r\n\
    Sec-Fetch-Site: same-site\r\n\
    Priority: u=4\r\n\
    Cookie: visit=0123456789abcdef0123456789abcdef\r\n";

fn create_config(certificate: &TestCertificate, key: &str) -> Config {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &PEPPER), key.as_bytes());
    let digest: String = tag
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let key = json!({"consumer": "acme", "digest": digest, "hint": "abcd", "issued_at_s": 1});
    let limit = |kind: &str, per: &str| {
        json!({
            "type": kind,
            "by": "consumer",
            "limit": {"requests": 1_000_000, "per": per},
        })
    };
    let upstream = json!({"targets": [{"address": start_target().to_string()}]});
    let route = json!({
        "hosts": [HOST],
        "match": [{"path": {"prefix": "/api"}}],
        "policies": ["keys", "limit", "quota"],
        "upstream": "u",
    });

    let objects = [
        (Kind::Certificate, "api", certificate.spec()),
        (Kind::Consumer, "acme", json!({})),
        (Kind::Key, "k1", key),
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (Kind::Policy, "limit", limit("rate-limit", "1s")),
        (Kind::Policy, "quota", limit("quota", "month")),
        (Kind::Upstream, "u", upstream),
        (Kind::Route, "r", route),
    ];
    let mut config = with(&Config::default(), &objects);
    config.cluster_secrets = Some(Arc::new(Secrets::single(PEPPER)));
    config
}

fn encrypt(session: &mut ClientConnection, request: &str) -> Vec<u8> {
    let mut record = Vec::new();
    session.writer().write_all(request.as_bytes()).unwrap();
    session.write_tls(&mut record).unwrap();
    record
}

fn decrypt(session: &mut ClientConnection, mut records: &[u8]) -> String {
    let mut text = Vec::new();
    while !records.is_empty() {
        session.read_tls(&mut records).unwrap();
        let state = session.process_new_packets().unwrap();
        let mut part = vec![0; state.plaintext_bytes_to_read()];
        session.reader().read_exact(&mut part).unwrap();
        text.extend(part);
    }
    String::from_utf8(text).unwrap()
}

/// Appends one TLS record to `records` (RFC 8446, section 5.1).
fn read_record(socket: &mut TcpStream, records: &mut Vec<u8>) {
    let mut head = [0; 5];
    socket.read_exact(&mut head).unwrap();
    records.extend_from_slice(&head);

    let start = records.len();
    let length = usize::from(u16::from_be_bytes([head[3], head[4]]));
    records.resize(start + length, 0);
    socket.read_exact(&mut records[start..]).unwrap();
}

/// Returns the allocations of the median request, which leaves out periodic work. rustls allocates,
/// so the client encrypts all requests before the count, and decrypts all responses after it.
fn count_median(session: &mut ClientConnection, socket: &mut TcpStream, request: &str) -> usize {
    let requests: Vec<_> = (0..REQUESTS).map(|_| encrypt(session, request)).collect();
    let mut responses = Vec::with_capacity(REQUESTS * 1_024);
    let mut counts = Vec::with_capacity(REQUESTS);
    for record in &requests {
        let region = Region::new(ALLOCATOR);
        socket.write_all(record).unwrap();
        read_record(socket, &mut responses);
        let change = region.change();
        counts.push(change.allocations + change.reallocations);
    }

    assert_eq!(
        decrypt(session, &responses)
            .matches("\r\n\r\nhello")
            .count(),
        REQUESTS,
        "each TLS record must hold one response of the target"
    );
    counts.sort_unstable();
    counts[REQUESTS / 2]
}

/// Starts a gateway with its access log in `dir`, and returns its allocations per request.
pub(super) fn count_allocations(dir: &Path) -> usize {
    let (sender, _batches) = sync_channel(128);
    let mut settings = settings();
    settings.traffic = Some(sender);
    settings.listen_tls = settings.listen.clone();
    settings.limits.idle_timeout = Duration::from_secs(3_600);
    settings.access_log = Some(AccessLog {
        to: Destination::File(dir.join("access.log")),
        json: true,
    });
    let certificate = self_signed(&[HOST]);
    let key = key::generate(&[1; 40]).unwrap();
    let gateway = start_config(settings, create_config(&certificate, &key));

    let config = Arc::new(client_config(&[&certificate], &[], &[&TLS13]));
    let mut session = ClientConnection::new(config, ServerName::try_from(HOST).unwrap()).unwrap();
    let mut socket = TcpStream::connect(gateway.tls()).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    let request = format!(
        "GET /api/orders/4711?page=2 HTTP/1.1\r\n\
         Host: {HOST}\r\n{BROWSER_HEADERS}X-Api-Key: {key}\r\n\r\n"
    );

    // The first request completes the handshake, and reads the session tickets.
    let mut stream = Stream::new(&mut session, &mut socket);
    stream.write_all(request.as_bytes()).unwrap();
    assert!(
        read_message(stream, b"\r\n\r\nhello"),
        "the target's response has not arrived"
    );
    count_median(&mut session, &mut socket, &request)
}
