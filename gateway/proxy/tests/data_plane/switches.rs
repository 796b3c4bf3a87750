//! Blocks and maintenances, which change without a revision.

mod blocks;
mod maintenance;
mod statistics;

use std::{net::SocketAddr, sync::Arc};

use base::clock::Timestamp;
use gateway_proxy::{ChallengeAnswer, Settings, trial};
use model::{
    Config, Kind,
    api::{Trial, TrialRequest},
    switch::SwitchChange,
};
use serde_json::{Value, json};
use tokio::{io::BufReader, net::TcpSocket};

use crate::support::{
    Client, ReceivedResponse, TestGateway, settings, tcp::to, wait_until, with_timeout,
};

type Object = (Kind, &'static str, Value);

/// The only trusted proxy.
const PROXY: &str = "127.0.0.2";
/// A peer that is no trusted proxy, although it may report clients.
const PEER: &str = "127.0.0.3";
const OTHER_PEER: &str = "127.0.0.4";
/// The URL of the challenge that [`behind_proxy`] adds.
const CHALLENGE: &str = "a.example/.well-known/acme-challenge/token";

/// Returns settings that trust [`PROXY`], and answer [`CHALLENGE`].
fn behind_proxy() -> Settings {
    let mut settings = settings();
    settings.options.trusted_proxies = vec![PROXY.parse().unwrap()];
    settings.challenges.add(ChallengeAnswer::Http {
        token: "token".to_owned(),
        content: "proof".to_owned(),
    });
    settings
}

fn upstream(target: SocketAddr) -> Object {
    (Kind::Upstream, "u", to(&[target]))
}

/// Returns a route for the paths below its name, on all hosts.
fn route(name: &'static str, mut spec: Value) -> Object {
    spec["match"] = json!([{"path": {"prefix": format!("/{name}")}}]);
    (Kind::Route, name, spec)
}

/// Applies a change as if it was committed at this time, and waits until the gateway uses it.
async fn switch_at(gateway: &TestGateway, change: &SwitchChange, at: Timestamp) {
    let mut config = Config::clone(&gateway.config.borrow());
    config.switches.apply(change, at).unwrap();
    let switches = config.switches.clone();
    gateway.config.send_replace(Arc::new(config));
    wait_until(|| gateway.inner.compiled_config().config.switches == switches).await;
}

async fn switch(gateway: &TestGateway, change: &SwitchChange) {
    switch_at(gateway, change, Timestamp::now()).await;
}

/// Connects from this address of the loopback network.
async fn connect(address: SocketAddr, from: &str) -> Client {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
    let stream = with_timeout(socket.connect(address)).await.unwrap();
    Client(BufReader::new(stream))
}

/// Sends the head of a request. `url` is a host and a path.
async fn begin(gateway: &TestGateway, from: &str, method: &str, url: &str, lines: &str) -> Client {
    let (host, path) = url.split_once('/').unwrap();
    let mut client = connect(gateway.inner.address(), from).await;
    let head = format!("{method} /{path} HTTP/1.1\r\nHost: {host}\r\n{lines}\r\n");
    client.write(head).await;
    client
}

async fn get(gateway: &TestGateway, from: &str, url: &str, lines: &str) -> ReceivedResponse {
    let mut client = begin(gateway, from, "GET", url, lines).await;
    client.response().await
}

fn forwarded_for(addresses: &str) -> String {
    format!("X-Forwarded-For: {addresses}\r\n")
}

/// Runs `gwctl route try` for `http://a/x`, as this client.
async fn try_as(gateway: &TestGateway, client: &str) -> Trial {
    let request = TrialRequest {
        method: "GET".to_owned(),
        url: "http://a/x".to_owned(),
        headers: vec![("x-forwarded-for".to_owned(), client.to_owned())],
        ..TrialRequest::default()
    };
    let config = Config::clone(&gateway.config.borrow());
    trial::run(settings(), policies_standard::standard(), config, &request)
        .await
        .unwrap()
}
