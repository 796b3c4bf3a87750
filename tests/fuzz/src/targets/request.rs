//! Unauthenticated requests to a running gateway, whose config has all kinds of credentials and
//! most other policies. This reaches the small parsers that have no target of their own, such as
//! those for `Host`, queries, `Authorization`, `Range` and `X-Forwarded-For`.
//!
//! If the first byte of an input is odd, the client is a trusted proxy. If the rest begins with a
//! colon, it is a request in HTTP/2: lines with a name, a space and a value, then an empty line and
//! the body. Otherwise the rest is sent unchanged.
//!
//! Placeholders stand for values that any client can get, but that a fuzzer can't guess:
//!
//! - `@state` and `@cookie` are the state and the cookie of a new login.
//! - `@issuer` is the URL of the identity provider, and `@now` the time.
//! - A text between `<<` and `>>` is encoded in base64url, as the parts of a JSON Web Token are.

mod backend;
pub(super) mod client;
mod config;

use std::{
    net::SocketAddr,
    sync::{Arc, LazyLock},
    time::UNIX_EPOCH,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use gateway_proxy::{AccessLog, Destination, Gateway, Settings};
use tokio::sync::watch;

use crate::Input;

static BACKEND: LazyLock<SocketAddr> = LazyLock::new(backend::start);

/// The first gateway trusts no proxy, and the second one trusts the addresses that clients report.
static GATEWAYS: LazyLock<[Gateway; 2]> = LazyLock::new(|| {
    let config = Arc::new(config::create(*BACKEND, backend::start_syslog()));
    [false, true].map(|trusts_clients| {
        let mut settings = Settings::new(([127, 0, 0, 1], 0).into());
        settings.options.workers = 1;
        settings.options.http2_plain = true;
        settings.limits.cache_memory = 16 << 20;

        // One gateway writes its log as text, and the other one as JSON.
        settings.access_log = Some(AccessLog {
            to: Destination::File("/dev/null".into()),
            json: trusts_clients,
        });
        if trusts_clients {
            settings.options.trusted_proxies =
                vec!["127.0.0.0/8".parse().expect("a valid network")];
        }

        let (_, configs) = watch::channel(config.clone());
        let gateway = Gateway::start(
            settings,
            policies_standard::standard(),
            configs,
            &gateway_proxy::Registry::new(),
        );
        let gateway = gateway.expect("the gateway can listen");
        assert_eq!(gateway.installed().borrow().error, None);
        gateway
    })
});

pub(super) fn fuzz(data: &[u8]) {
    let mut input = Input(data);
    let gateway = GATEWAYS[usize::from(input.byte() % 2)].address();
    let request = match std::str::from_utf8(input.0) {
        Ok(text) => replace_placeholders(gateway, text).into_bytes(),
        Err(_) => input.0.to_vec(),
    };
    if request.starts_with(b":") {
        client::send_http2(gateway, &request);
    } else {
        let response = client::send(gateway, &request);
        if !request.starts_with(client::PREFACE) {
            check_response(&response);
        }
    }
    backend::wait_for_checks();
}

/// Checks the head of the first response in HTTP/1.1. It can be incomplete, because the gateway may
/// reset a connection whose request is invalid.
fn check_response(response: &[u8]) {
    let mut headers = [httparse::EMPTY_HEADER; 200];
    let parsed = httparse::Response::new(&mut headers).parse(response);
    assert!(
        parsed.is_ok(),
        "invalid response: {}",
        String::from_utf8_lossy(response)
    );
}

fn replace_placeholders(gateway: SocketAddr, request: &str) -> String {
    let now_s = UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs()
        .to_string();
    let mut request = request
        .replace("@issuer", &format!("http://{}/idp", *BACKEND))
        .replace("@now", &now_s);
    if request.contains("@state") {
        let (state, cookie) = begin_login(gateway);
        request = request
            .replacen("@state", &state, 1)
            .replacen("@cookie", &cookie, 1);
    }
    while let Some((before, rest)) = request.split_once("<<")
        && let Some((text, after)) = rest.split_once(">>")
    {
        request = format!("{before}{}{after}", URL_SAFE_NO_PAD.encode(text));
    }
    request
}

/// Returns the state and the cookie of a new login.
fn begin_login(gateway: SocketAddr) -> (String, String) {
    let page = b"GET /private/login HTTP/1.1\r\nHost: a.test\r\nSec-Fetch-Mode: navigate\r\n\r\n";
    let response = String::from_utf8(client::send(gateway, page)).expect("a redirect is text");
    let after = |start: &str| {
        let (_, rest) = response
            .split_once(start)
            .unwrap_or_else(|| panic!("no {start} in {response}"));
        rest.split(['&', ';', '\r'])
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    (after("state="), after("set-cookie: "))
}
