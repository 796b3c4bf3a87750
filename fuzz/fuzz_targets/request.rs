//! Requests of a stranger to a running gateway, whose config has all kinds of credentials and most
//! other policies. This reaches the small parsers that have no target of their own, such as those
//! for `Host`, queries, `Authorization`, `Range` and `X-Forwarded-For`.
//!
//! If the first byte of an input is odd, the client is a trusted proxy. If the rest begins with a
//! colon, it is a request in HTTP/2: lines with a name, a space and a value, then an empty line and
//! the body. Otherwise the rest is sent as it is.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "request/client.rs"]
mod client;
#[path = "request/config.rs"]
mod config;
#[path = "request/target.rs"]
mod target;

use std::{
    net::SocketAddr,
    sync::{Arc, LazyLock},
};

use gateway::{Gateway, Settings};
use phalanx_fuzz::Input;
use tokio::sync::watch;

/// The first gateway trusts nobody, and the second one trusts the addresses that clients report.
static GATEWAYS: LazyLock<[Gateway; 2]> = LazyLock::new(|| {
    let config = Arc::new(config::create(target::start()));
    [false, true].map(|trusts_clients| {
        let mut settings = Settings::new(([127, 0, 0, 1], 0).into());
        (settings.workers, settings.http2_plain, settings.limits.cache_memory) = (1, true, 16 << 20);
        if trusts_clients {
            settings.trusted_proxies = vec!["127.0.0.0/8".parse().expect("a valid network")];
        }
        let (_, configs) = watch::channel(config.clone());
        let gateway = Gateway::start(settings, configs, &prometheus::Registry::new());
        let gateway = gateway.expect("the gateway can listen");
        assert_eq!(gateway.installed().borrow().error, None);
        gateway
    })
});

phalanx_fuzz::target!(|data| {
    let mut input = Input(data);
    let gateway = GATEWAYS[usize::from(input.byte() % 2)].address();
    let request = with_login(gateway, input.0);
    if request.starts_with(b":") {
        client::send_http2(gateway, &request);
    } else {
        check_response(&client::send(gateway, &request));
    }
});

/// Checks the head of the first response in HTTP/1.1.
fn check_response(response: &[u8]) {
    if !response.starts_with(b"HTTP/") {
        return;
    }
    let text = String::from_utf8_lossy(response);
    let mut headers = [httparse::EMPTY_HEADER; 200];
    let mut head = httparse::Response::new(&mut headers);
    // The gateway may reset a connection whose request is invalid, so the head can be incomplete.
    assert!(head.parse(response).is_ok(), "invalid response: {text}");
    assert_ne!(head.code, Some(500), "internal error: {text}");
    assert!(head.headers.iter().all(|header| header.name != "injected"), "header of the client: {text}");
}

/// Replaces `@state` and `@cookie` with those of a new login. Anybody can get them from the gateway,
/// but a fuzzer can't guess them.
fn with_login(gateway: SocketAddr, request: &[u8]) -> Vec<u8> {
    let Some(request) = std::str::from_utf8(request).ok().filter(|text| text.contains("@state")) else {
        return request.to_vec();
    };
    let page = b"GET /private/login HTTP/1.1\r\nHost: a.test\r\nSec-Fetch-Mode: navigate\r\n\r\n";
    let response = String::from_utf8(client::send(gateway, page)).expect("a redirect is text");
    let after = |start: &str| {
        let (_, rest) = response.split_once(start).unwrap_or_else(|| panic!("no {start} in {response}"));
        rest.split(['&', ';', '\r']).next().unwrap_or_default()
    };
    request.replacen("@state", after("state="), 1).replacen("@cookie", after("set-cookie: "), 1).into_bytes()
}
