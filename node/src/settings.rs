//! The settings of this process: flags, then the environment, then a file, then defaults. They are
//! checked once, at the start.

mod file;
mod limits;
mod tcp;

use std::{
    net::{IpAddr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::bail;
use gateway::{Cidr, Destination};
use model::Name;
use serde::Deserialize;

use crate::{
    os::{data_dir::SOCKET_FILE, descriptors::Descriptors},
    tokens::JoinSecret,
};

/// The default of the setting `log`. openraft warns of each call that fails, many times a second
/// while a member is away, and `raft_inner` calls a normal stop an error. The crate `raft` reports
/// what matters, once.
const LOG: &str = "info,openraft=error,openraft::raft::raft_inner=off,chitchat=warn,sled=warn";
/// The default of the setting `rate_limit_keys`, and its range.
const RATE_LIMIT_KEYS: usize = 262_144;
const RATE_LIMIT_KEYS_RANGE: std::ops::RangeInclusive<usize> = 1_000..=16_777_216;
/// The default of the setting `traffic_disk`, and its minimum if it is not 0, in bytes.
const TRAFFIC_DISK: u64 = 512 << 20;
const TRAFFIC_DISK_MIN: u64 = 16 << 20;
/// The default port of name servers.
const DNS_PORT: u16 = 53;
/// The longest path of a Unix socket, in bytes: the size of the field in `sockaddr_un` without the
/// final NUL (unix(7)).
const SOCKET_PATH_BYTES_MAX: usize = 107;
/// The most threads that serve clients.
const WORKERS_MAX: usize = 1_024;

// The groups of settings, in `--help` and in the docs.
const NODE: &str = "Node and addresses";
const PROXIES: &str = "Proxies and load balancers";
const LIMITS: &str = "Limits for clients";
const TLS: &str = "TLS and HTTP/2";
const MEMORY: &str = "Memory for policies";
const TRAFFIC: &str = "Traffic";
const LOGS: &str = "Logs";
const FORMING: &str = "Forming a cluster by itself";

/// The settings from one source, before they are checked.
// The comments of the fields are the texts of `--help` and of docs/reference/settings.md. Their
// links are relative to that page.
#[derive(Debug, Clone, Default, clap::Args, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RawSettings {
    /// Folder for everything that the node keeps. Only one process can use it. Other users can't
    /// read it [default: phalanx-data]
    #[arg(long, env = "PHALANX_DATA", value_name = "DIR", help_heading = NODE)]
    data: Option<PathBuf>,
    /// Name of the node in messages and lists [default: the host's name]
    #[arg(long, env = "PHALANX_NAME", help_heading = NODE)]
    name: Option<String>,
    /// Address for clients, without TLS [default: 0.0.0.0:8080]
    #[arg(long, env = "PHALANX_PROXY", value_name = "ADDR:PORT", help_heading = NODE)]
    proxy: Option<String>,
    /// Address for clients with [TLS](tls.md), over HTTP/2 and HTTP/1.1
    #[arg(long, env = "PHALANX_PROXY_TLS", value_name = "ADDR:PORT", help_heading = NODE)]
    proxy_tls: Option<String>,
    /// Addresses for [TCP routes](tcp.md), with the names that the routes use:
    /// `postgres=0.0.0.0:5432`. A list: repeat the flag, or use commas
    #[arg(long, env = "PHALANX_TCP", value_name = "NAME=ADDR:PORT", value_delimiter = ',', help_heading = NODE)]
    tcp: Vec<String>,
    /// Address for other nodes: TCP for Raft and joining, UDP for gossip [default: 0.0.0.0:7000]
    #[arg(long, env = "PHALANX_PEER", value_name = "ADDR:PORT", help_heading = NODE)]
    peer: Option<String>,
    /// Address for the admin API, which is available once the node is in a cluster
    /// [default: 127.0.0.1:9000]
    #[arg(long, env = "PHALANX_ADMIN", value_name = "ADDR:PORT", help_heading = NODE)]
    admin: Option<String>,
    /// `HOST:PORT` at which other nodes reach this node [default: `peer`. If that is `0.0.0.0`, a
    /// node that joins uses the address from which it reaches the member]
    #[arg(long, env = "PHALANX_ADVERTISE", value_name = "HOST:PORT", help_heading = NODE)]
    advertise: Option<String>,
    /// `HOST:PORT` at which others reach the admin API [default: `admin`; for `0.0.0.0` the
    /// advertised host]
    #[arg(long, env = "PHALANX_ADMIN_ADVERTISE", value_name = "HOST:PORT", help_heading = NODE)]
    admin_advertise: Option<String>,
    /// Name of a certificate of the config that [web browsers](../recipes/console.md#without-gwctl)
    /// get on the admin port
    #[arg(long, env = "PHALANX_ADMIN_CERTIFICATE", value_name = "NAME", help_heading = NODE)]
    admin_certificate: Option<String>,
    /// Serve the web console, and accept its cookie: `on` or `off` [default: on]
    #[arg(long, env = "PHALANX_CONSOLE", value_name = "on|off", help_heading = NODE)]
    console: Option<String>,
    /// Where the node is. It prefers
    /// [targets in the same zone](load-balancing.md#priorities-and-zones)
    #[arg(long, env = "PHALANX_ZONE", help_heading = NODE)]
    zone: Option<String>,
    /// Name servers for the [names of targets](load-balancing.md#targets-from-the-dns): `10.0.0.2`
    /// or `10.0.0.2:5353`. A list: repeat the flag, or use commas [default: from
    /// `/etc/resolv.conf`]
    #[arg(long, env = "PHALANX_DNS_SERVERS", value_name = "ADDR[:PORT]", value_delimiter = ',', help_heading = NODE)]
    dns_servers: Vec<String>,
    /// Threads that serve clients, at most 1,024 [default: `0`: one for each core]
    #[arg(long, env = "PHALANX_WORKERS", value_name = "N", help_heading = NODE)]
    workers: Option<usize>,
    /// Networks of [proxies](#proxies-in-front-of-the-gateway) that report the client's address, in
    /// `X-Forwarded-For`. A list: repeat the flag, or use commas
    #[arg(long, env = "PHALANX_TRUSTED_PROXIES", value_name = "CIDR", value_delimiter = ',', help_heading = PROXIES)]
    trusted_proxies: Vec<String>,
    /// Networks of proxies that report the client's identity, in `X-Consumer`, `X-Auth-*`,
    /// `X-Client-Cert-*` and others. A list: repeat the flag, or use commas
    #[arg(long, env = "PHALANX_TRUSTED_IDENTITY_PROXIES", value_name = "CIDR", value_delimiter = ',', help_heading = PROXIES)]
    trusted_identity_proxies: Vec<String>,
    /// The [PROXY header](tls.md#proxy-protocol) with which trusted proxies begin each connection:
    /// `off`, `v1`, `v2` or `any` [default: off]
    #[arg(long, env = "PHALANX_PROXY_PROTOCOL", value_name = "VERSION", help_heading = PROXIES)]
    proxy_protocol: Option<String>,
    /// How long the node continues to accept connections after a SIGTERM, while `/readyz` already
    /// answers 503. Make this longer than the time between two health checks of your load balancer
    /// [default: 0s]
    #[arg(long, env = "PHALANX_SHUTDOWN_DELAY", value_name = "DURATION", help_heading = PROXIES)]
    shutdown_delay: Option<String>,
    /// How long open requests and connections may take to finish after a SIGTERM and
    /// `shutdown_delay` [default: 10s]
    #[arg(long, env = "PHALANX_GRACE", value_name = "DURATION", help_heading = PROXIES)]
    grace: Option<String>,
    /// Client connections at a time. Further ones are closed at once. The node lowers this if it
    /// has too few [file descriptors](#file-descriptors) [default: 65536]
    #[arg(long, env = "PHALANX_CONNECTIONS_MAX", value_name = "N", help_heading = LIMITS)]
    connections_max: Option<usize>,
    /// Client connections at a time from one IPv4 address or IPv6 /64 network, except trusted
    /// proxies [default: `0`: no limit]
    #[arg(long, env = "PHALANX_CONNECTIONS_BY_ADDRESS_MAX", value_name = "N", help_heading = LIMITS)]
    connections_by_address_max: Option<usize>,
    /// Size of the head of a request, and of its trailers, in bytes: 8,192 to 1,048,576. Above it,
    /// clients get 431 [default: 65536]
    #[arg(long, env = "PHALANX_HEAD_BYTES_MAX", value_name = "N", help_heading = LIMITS)]
    head_bytes_max: Option<usize>,
    /// Length of the URL in bytes, 256 to 65,536. Above it, clients get 414 [default: 16384]
    #[arg(long, env = "PHALANX_TARGET_BYTES_MAX", value_name = "N", help_heading = LIMITS)]
    target_bytes_max: Option<usize>,
    /// Header lines in a request, 10 to 2,000. Above it, clients get 431 [default: 100]
    #[arg(long, env = "PHALANX_HEADERS_MAX", value_name = "N", help_heading = LIMITS)]
    headers_max: Option<usize>,
    /// Forward request headers [with `_` or `.` in their names](http.md#underscores-in-header-names):
    /// `on` or `off` [default: off]
    #[arg(long, env = "PHALANX_UNDERSCORES_IN_HEADERS", value_name = "on|off", help_heading = LIMITS)]
    underscores_in_headers: Option<String>,
    /// Size of a request body on any route, such as `100MiB`. Above it, clients get 413. For single
    /// routes, use the policy [`body-limit`](policies.md#body-limit) [default: no limit]
    #[arg(long, env = "PHALANX_BODY_BYTES_MAX", value_name = "SIZE", help_heading = LIMITS)]
    body_bytes_max: Option<String>,
    /// Time for the TLS handshake, and for a ClientHello that TCP routes read, 1s to 1h
    /// [default: 10s]
    #[arg(long, env = "PHALANX_HANDSHAKE_TIMEOUT", value_name = "DURATION", help_heading = LIMITS)]
    handshake_timeout: Option<String>,
    /// Time from the first to the last byte of a request's head, 1s to 1h [default: 10s]
    #[arg(long, env = "PHALANX_HEADER_TIMEOUT", value_name = "DURATION", help_heading = LIMITS)]
    header_timeout: Option<String>,
    /// Time without a request on a connection, 1s to 1h [default: 75s]
    #[arg(long, env = "PHALANX_IDLE_TIMEOUT", value_name = "DURATION", help_heading = LIMITS)]
    idle_timeout: Option<String>,
    /// Time in which a client sends nothing of a body or takes nothing of a response, 1s to 1h
    /// [default: 60s]
    #[arg(long, env = "PHALANX_STALL_TIMEOUT", value_name = "DURATION", help_heading = LIMITS)]
    stall_timeout: Option<String>,
    /// The lowest average speed of a [slow client](http.md#slow-clients), in bytes per second. 0:
    /// no limit [default: 64]
    #[arg(long, env = "PHALANX_CLIENT_RATE_MIN", value_name = "N", help_heading = LIMITS)]
    client_rate_min: Option<u64>,
    /// Let clients resume TLS sessions with tickets, on any node: `on` or `off` [default: on]
    #[arg(long, env = "PHALANX_TLS_TICKETS", value_name = "on|off", help_heading = TLS)]
    tls_tickets: Option<String>,
    /// Accept HTTP/2 without TLS on `proxy`, by prior knowledge: `on` or `off` [default: off]
    #[arg(long, env = "PHALANX_HTTP2_PLAIN", value_name = "on|off", help_heading = TLS)]
    http2_plain: Option<String>,
    /// Send the names of HTTP/1.1 headers as `Content-Length`, not as `content-length`, for old
    /// programs: `on` or `off` [default: off]
    #[arg(long, env = "PHALANX_TITLE_CASE_HEADERS", value_name = "on|off", help_heading = TLS)]
    title_case_headers: Option<String>,
    /// Requests at a time on an HTTP/2 connection, 1 to 10,000. Clients may repeat requests that
    /// exceed this [default: 128]
    #[arg(long, env = "PHALANX_HTTP2_STREAMS_MAX", value_name = "N", help_heading = TLS)]
    http2_streams_max: Option<u32>,
    /// Requests that a client may cancel at once on a connection, 1 to 1,000,000. Then the
    /// connection is closed. New connections may cancel [fewer](tls.md#cancelled-requests)
    /// [default: 200]
    #[arg(long, env = "PHALANX_HTTP2_RESETS_MAX", value_name = "N", help_heading = TLS)]
    http2_resets_max: Option<u32>,
    /// Flow control window of an HTTP/2 request: bytes of its body that a client may send before
    /// the gateway has forwarded them, 16KiB to 16MiB. Higher values make uploads over long
    /// distances faster [default: 256KiB]
    #[arg(long, env = "PHALANX_HTTP2_STREAM_WINDOW", value_name = "SIZE", help_heading = TLS)]
    http2_stream_window: Option<String>,
    /// Flow control window for all requests of an HTTP/2 connection together, 64KiB to 64MiB, and
    /// at least `http2_stream_window`. A connection can use this much memory [default: 1MiB]
    #[arg(long, env = "PHALANX_HTTP2_CONNECTION_WINDOW", value_name = "SIZE", help_heading = TLS)]
    http2_connection_window: Option<String>,
    /// The largest HTTP/2 frame that a client may send, 16KiB to 1MiB [default: 16KiB]
    #[arg(long, env = "PHALANX_HTTP2_FRAME_MAX", value_name = "SIZE", help_heading = TLS)]
    http2_frame_max: Option<String>,
    /// Send a PING to an HTTP/2 client after this time of silence, 1s to 1h [default: `0s`: never]
    #[arg(long, env = "PHALANX_HTTP2_PING_INTERVAL", value_name = "DURATION", help_heading = TLS)]
    http2_ping_interval: Option<String>,
    /// Time for the answer to a PING, 1s to 1h. Then the connection is closed [default: 20s]
    #[arg(long, env = "PHALANX_HTTP2_PING_TIMEOUT", value_name = "DURATION", help_heading = TLS)]
    http2_ping_timeout: Option<String>,
    /// Keys that rate limits count at the same time, 1,000 to 16,777,216. Each key needs 80 bytes,
    /// and the first rate limit 19 MB. Concurrency limits need 80 bytes more for each of at most
    /// 131,072 keys [default: 262144]
    #[arg(long, env = "PHALANX_RATE_LIMIT_KEYS", value_name = "N", help_heading = MEMORY)]
    rate_limit_keys: Option<usize>,
    /// Memory for the policy `compress`, for all workers together. Above it, responses are not
    /// compressed [default: 256MiB]
    #[arg(long, env = "PHALANX_COMPRESSION_MEMORY", value_name = "SIZE", help_heading = MEMORY)]
    compression_memory: Option<String>,
    /// Memory for bodies that must be read whole, by policies such as `body-digest` and `transform`
    /// and by [compositions](compose.md), and for the values that are built from them, for all workers
    /// together. Large heads of HTTP/2 requests count too. Responses that policies read
    /// have a second budget of this size. The clients of one network (an IPv4 address, or an IPv6
    /// /64) get at most a quarter. If none is left, requests get 503 [default: 256MiB]
    #[arg(long, env = "PHALANX_BODY_MEMORY", value_name = "SIZE", help_heading = MEMORY)]
    body_memory: Option<String>,
    /// Memory for responses that [`cache`](policies.md#cache) policies store, for all workers
    /// together. `0` stores none [default: 256MiB]
    #[arg(long, env = "PHALANX_CACHE_MEMORY", value_name = "SIZE", help_heading = MEMORY)]
    cache_memory: Option<String>,
    /// Disk space for the numbers of earlier [traffic](../recipes/traffic.md), at least 16MiB. If
    /// it is full, the oldest minutes are deleted first, then the oldest hours. The days of other
    /// nodes take at most half of it. `0` stores none [default: 512MiB]
    #[arg(long, env = "PHALANX_TRAFFIC_DISK", value_name = "SIZE", help_heading = TRAFFIC)]
    traffic_disk: Option<String>,
    /// What to log: `info`, or `info,raft=debug`. Lines with the target `audit` say who changed
    /// what. The library `h2` logs only if it is named [default: `info`, with `openraft` at
    /// `error`, `chitchat` and `sled` at `warn`]
    #[arg(long, env = "PHALANX_LOG", help_heading = LOGS)]
    log: Option<String>,
    /// Format of the log and the access log: `text` or `json`. The log goes to stderr
    /// [default: text]
    #[arg(long, env = "PHALANX_LOG_FORMAT", help_heading = LOGS)]
    log_format: Option<String>,
    /// Where to write a line for each request and each TCP connection: `off`, `stdout`, `stderr`,
    /// or a file to append to. Routes can [override this](../recipes/operations.md#access-log)
    /// [default: off]
    #[arg(long, env = "PHALANX_ACCESS_LOG", value_name = "WHERE", help_heading = LOGS)]
    access_log: Option<String>,
    /// What a node with an empty data folder does: `auto`
    /// [finds the others](#nodes-that-find-each-other), `init` forms a cluster, `join` joins one,
    /// `none` waits for `gwctl` [default: `none`]
    #[arg(long, env = "PHALANX_BOOTSTRAP", help_heading = FORMING)]
    bootstrap: Option<String>,
    /// For `join`, `HOST:PORT` of a member; for `auto`, of the first nodes, with commas between
    /// them
    #[arg(long, env = "PHALANX_JOIN", value_name = "HOST:PORT", help_heading = FORMING)]
    join: Option<String>,
    /// File with a secret of at least 32 characters, for `auto` and `join`. With it, anyone can add
    /// a node
    #[arg(long, env = "PHALANX_JOIN_SECRET_FILE", value_name = "FILE", help_heading = FORMING)]
    join_secret_file: Option<PathBuf>,
    /// File with the join token. `init` writes it, for 16 nodes and one hour, and again at a start
    /// without one. `join` waits for it
    #[arg(long, env = "PHALANX_JOIN_TOKEN_FILE", value_name = "FILE", help_heading = FORMING)]
    join_token_file: Option<PathBuf>,
    /// File into which `init` writes the first admin token
    #[arg(long, env = "PHALANX_ADMIN_TOKEN_FILE", value_name = "FILE", help_heading = FORMING)]
    admin_token_file: Option<PathBuf>,
    /// How long a new node must be up to date before it votes. The leader's value counts
    /// [default: 10s]
    #[arg(long, env = "PHALANX_PROMOTE_AFTER", value_name = "DURATION", help_heading = FORMING)]
    promote_after: Option<String>,
    /// How many members the cluster should have. While it has more, the leader
    /// [removes silent ones](#nodes-that-are-replaced). The leader's value counts
    #[arg(long, env = "PHALANX_CLUSTER_SIZE", value_name = "NUMBER", help_heading = FORMING)]
    cluster_size: Option<usize>,
    /// How long a member above `cluster_size` may be silent, at least 5s [default: 5m]
    #[arg(long, env = "PHALANX_REMOVE_AFTER", value_name = "DURATION", help_heading = FORMING)]
    remove_after: Option<String>,
    /// The mistakes that were found while the file was read.
    #[arg(skip)]
    #[serde(skip)]
    mistakes: Vec<String>,
}

/// The action of a node whose data folder is empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Bootstrap {
    /// Wait for a command of gwctl.
    None,
    /// Form a cluster.
    Init,
    /// Join the cluster of the member at this address.
    Join(String),
    /// Join the cluster of the nodes at these addresses. If there is none, the first node forms it.
    Auto(Vec<String>),
}

/// The checked settings of this process.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) data: PathBuf,
    pub(crate) name: String,
    pub(crate) proxy: SocketAddr,
    pub(crate) proxy_tls: Option<SocketAddr>,
    pub(crate) tcp: Vec<(Name, SocketAddr)>,
    pub(crate) http2_plain: bool,
    pub(crate) title_case_headers: bool,
    pub(crate) underscores_in_headers: bool,
    pub(crate) tls_tickets: bool,
    pub(crate) workers: usize,
    pub(crate) peer: SocketAddr,
    pub(crate) admin: SocketAddr,
    pub(crate) advertise: Option<String>,
    pub(crate) admin_advertise: String,
    pub(crate) admin_certificate: Option<Name>,
    pub(crate) console: bool,
    pub(crate) trusted_proxies: Vec<Cidr>,
    pub(crate) trusted_identity_proxies: Vec<Cidr>,
    pub(crate) zone: Option<String>,
    pub(crate) dns_servers: Vec<SocketAddr>,
    pub(crate) proxy_protocol: Option<gateway::ProxyProtocol>,
    pub(crate) limits: gateway::Limits,
    /// Disk space for the numbers of earlier traffic, in bytes. 0 stores none.
    pub(crate) traffic_disk: u64,
    pub(crate) shutdown_delay: Duration,
    pub(crate) grace: Duration,
    pub(crate) promote_after: Duration,
    pub(crate) cluster_size: Option<usize>,
    pub(crate) remove_after: Duration,
    pub(crate) rate_limit_keys: usize,
    pub(crate) log_json: bool,
    pub(crate) log: String,
    pub(crate) access_log: Option<gateway::AccessLog>,
    pub(crate) bootstrap: Bootstrap,
    pub(crate) join_token_file: Option<PathBuf>,
    pub(crate) join_secret: Option<JoinSecret>,
    pub(crate) admin_token_file: Option<PathBuf>,
}

impl Settings {
    /// Returns the settings of the data plane.
    pub(crate) fn data_plane(&self, descriptors: &Descriptors) -> gateway::Settings {
        let mut proxy = gateway::Settings::new(self.proxy);
        proxy.name.clone_from(&self.name);
        proxy.listen_tls = self.proxy_tls;
        proxy.listen_tcp.clone_from(&self.tcp);
        proxy.http2_plain = self.http2_plain;
        proxy.underscores_in_headers = self.underscores_in_headers;
        proxy.title_case_headers = self.title_case_headers;
        proxy.tls_tickets = self.tls_tickets;
        proxy.workers = self.workers;
        proxy.trusted_proxies.clone_from(&self.trusted_proxies);
        proxy.trusted_identity_proxies.clone_from(&self.trusted_identity_proxies);
        proxy.zone.clone_from(&self.zone);
        proxy.dns_servers.clone_from(&self.dns_servers);
        proxy.proxy_protocol = self.proxy_protocol;
        proxy.access_log.clone_from(&self.access_log);
        proxy.route_log.json = self.log_json;
        proxy.data = Some(self.data.join("gateway"));
        proxy.limits.clone_from(&self.limits);
        proxy.limits.connections_max = descriptors.clients(self.limits.connections_max);
        proxy.limits.descriptors_end = descriptors.proxy_end;
        proxy
    }
}

impl RawSettings {
    /// Adds settings from the file that are not set here.
    pub(crate) fn over_file(self, file: Option<PathBuf>) -> anyhow::Result<Self> {
        let Some(path) = file else { return Ok(self) };
        let file = file::read(&path)?;
        Ok(Self {
            data: self.data.or(file.data),
            name: self.name.or(file.name),
            proxy: self.proxy.or(file.proxy),
            proxy_tls: self.proxy_tls.or(file.proxy_tls),
            tcp: if self.tcp.is_empty() { file.tcp } else { self.tcp },
            http2_plain: self.http2_plain.or(file.http2_plain),
            title_case_headers: self.title_case_headers.or(file.title_case_headers),
            underscores_in_headers: self.underscores_in_headers.or(file.underscores_in_headers),
            tls_tickets: self.tls_tickets.or(file.tls_tickets),
            workers: self.workers.or(file.workers),
            peer: self.peer.or(file.peer),
            admin: self.admin.or(file.admin),
            advertise: self.advertise.or(file.advertise),
            admin_advertise: self.admin_advertise.or(file.admin_advertise),
            admin_certificate: self.admin_certificate.or(file.admin_certificate),
            console: self.console.or(file.console),
            trusted_proxies: match self.trusted_proxies.is_empty() {
                true => file.trusted_proxies,
                false => self.trusted_proxies,
            },
            trusted_identity_proxies: match self.trusted_identity_proxies.is_empty() {
                true => file.trusted_identity_proxies,
                false => self.trusted_identity_proxies,
            },
            zone: self.zone.or(file.zone),
            dns_servers: match self.dns_servers.is_empty() {
                true => file.dns_servers,
                false => self.dns_servers,
            },
            head_bytes_max: self.head_bytes_max.or(file.head_bytes_max),
            target_bytes_max: self.target_bytes_max.or(file.target_bytes_max),
            headers_max: self.headers_max.or(file.headers_max),
            connections_max: self.connections_max.or(file.connections_max),
            header_timeout: self.header_timeout.or(file.header_timeout),
            proxy_protocol: self.proxy_protocol.or(file.proxy_protocol),
            connections_by_address_max: self.connections_by_address_max.or(file.connections_by_address_max),
            handshake_timeout: self.handshake_timeout.or(file.handshake_timeout),
            http2_streams_max: self.http2_streams_max.or(file.http2_streams_max),
            http2_resets_max: self.http2_resets_max.or(file.http2_resets_max),
            http2_stream_window: self.http2_stream_window.or(file.http2_stream_window),
            http2_connection_window: self.http2_connection_window.or(file.http2_connection_window),
            http2_frame_max: self.http2_frame_max.or(file.http2_frame_max),
            http2_ping_interval: self.http2_ping_interval.or(file.http2_ping_interval),
            http2_ping_timeout: self.http2_ping_timeout.or(file.http2_ping_timeout),
            idle_timeout: self.idle_timeout.or(file.idle_timeout),
            stall_timeout: self.stall_timeout.or(file.stall_timeout),
            client_rate_min: self.client_rate_min.or(file.client_rate_min),
            shutdown_delay: self.shutdown_delay.or(file.shutdown_delay),
            grace: self.grace.or(file.grace),
            body_bytes_max: self.body_bytes_max.or(file.body_bytes_max),
            compression_memory: self.compression_memory.or(file.compression_memory),
            body_memory: self.body_memory.or(file.body_memory),
            cache_memory: self.cache_memory.or(file.cache_memory),
            traffic_disk: self.traffic_disk.or(file.traffic_disk),
            promote_after: self.promote_after.or(file.promote_after),
            cluster_size: self.cluster_size.or(file.cluster_size),
            remove_after: self.remove_after.or(file.remove_after),
            rate_limit_keys: self.rate_limit_keys.or(file.rate_limit_keys),
            log_format: self.log_format.or(file.log_format),
            log: self.log.or(file.log),
            access_log: self.access_log.or(file.access_log),
            bootstrap: self.bootstrap.or(file.bootstrap),
            join: self.join.or(file.join),
            join_token_file: self.join_token_file.or(file.join_token_file),
            join_secret_file: self.join_secret_file.or(file.join_secret_file),
            admin_token_file: self.admin_token_file.or(file.admin_token_file),
            mistakes: file.mistakes,
        })
    }

    /// Checks the settings. The error lists all mistakes at once.
    pub(crate) fn check(mut self) -> anyhow::Result<Settings> {
        let mut mistakes = std::mem::take(&mut self.mistakes);
        let data = self.data.take().unwrap_or_else(|| "phalanx-data".into());
        check_files(
            &data,
            &[("join_token_file", &self.join_token_file), ("admin_token_file", &self.admin_token_file)],
            &mut mistakes,
        );
        let limits = self.limits(&mut mistakes);
        let traffic_disk = match self.traffic_disk.as_deref().map(model::size::parse) {
            None => TRAFFIC_DISK,
            Some(Ok(bytes)) if bytes == 0 || bytes >= TRAFFIC_DISK_MIN => bytes,
            Some(Ok(_)) => {
                mistakes.push("traffic_disk: must be 0, or at least 16MiB".to_owned());
                0
            }
            Some(Err(error)) => {
                mistakes.push(format!("traffic_disk: {error}"));
                0
            }
        };
        let tcp = tcp::listeners(&self.tcp, &mut mistakes);
        let mut address = |what: &str, given: Option<String>, default: &str| {
            let text = given.unwrap_or_else(|| default.to_owned());
            text.parse().unwrap_or_else(|_| {
                mistakes.push(format!("{what}: {text:?} is not ADDRESS:PORT, for example {default}"));
                SocketAddr::from(([127, 0, 0, 1], 0))
            })
        };
        let proxy = address("proxy", self.proxy, "0.0.0.0:8080");
        let proxy_tls = self.proxy_tls.map(|given| address("proxy_tls", Some(given), "0.0.0.0:8443"));
        let peer = address("peer", self.peer, "0.0.0.0:7000");
        let admin = address("admin", self.admin, "127.0.0.1:9000");
        let mut duration = |what: &str, given: Option<String>, default: &str| {
            model::duration::parse(given.as_deref().unwrap_or(default)).unwrap_or_else(|error| {
                mistakes.push(format!("{what}: {error}"));
                Duration::ZERO
            })
        };
        let shutdown_delay = duration("shutdown_delay", self.shutdown_delay, "0s");
        let grace = duration("grace", self.grace, "10s");
        let promote_after = duration("promote_after", self.promote_after, "10s");
        let remove_after = duration("remove_after", self.remove_after, "5m");
        if self.cluster_size == Some(0) {
            mistakes.push("cluster_size: must be at least 1".to_owned());
        }
        if self.cluster_size.is_some() && remove_after < Duration::from_secs(5) {
            mistakes.push("remove_after: must be at least 5s".to_owned());
        }
        for (what, given) in [("advertise", &self.advertise), ("admin_advertise", &self.admin_advertise)] {
            if let Some(Err(error)) = given.as_deref().map(|text| crate::identity::check_address(what, text))
            {
                mistakes.push(error.to_string());
            }
        }
        let log_json = match self.log_format.as_deref() {
            None | Some("text") => false,
            Some("json") => true,
            Some(other) => {
                mistakes.push(format!("log_format: {other:?} must be text or json"));
                false
            }
        };
        let mut switch = |what: &str, given: Option<&str>, default: bool| match given {
            None => default,
            Some("on") => true,
            Some("off") => false,
            Some(other) => {
                mistakes.push(format!("{what}: {other:?} must be on or off"));
                default
            }
        };
        let tls_tickets = switch("tls_tickets", self.tls_tickets.as_deref(), true);
        let http2_plain = switch("http2_plain", self.http2_plain.as_deref(), false);
        let title_case_headers = switch("title_case_headers", self.title_case_headers.as_deref(), false);
        let underscores_in_headers =
            switch("underscores_in_headers", self.underscores_in_headers.as_deref(), false);
        let console = switch("console", self.console.as_deref(), true);
        let admin_certificate = self.admin_certificate.as_deref().and_then(|name| {
            Name::new(name).map_err(|error| mistakes.push(format!("admin_certificate: {error}"))).ok()
        });
        let to = match self.access_log.as_deref() {
            None | Some("off") => None,
            Some("stdout") => Some(Destination::Stdout),
            Some("stderr") => Some(Destination::Stderr),
            Some("" | "-") => {
                mistakes.push("access_log: must be off, stdout, stderr or a file".to_owned());
                None
            }
            Some(path) => Some(Destination::File(path.into())),
        };
        let join_secret = self.join_secret_file.as_deref().and_then(|file| {
            let read = std::fs::read_to_string(file).map_err(|error| error.to_string());
            let secret = read.and_then(|text| {
                JoinSecret::new(&text)
                    .ok_or_else(|| format!("has less than {} characters", JoinSecret::BYTES_MIN))
            });
            secret
                .map_err(|error| mistakes.push(format!("join_secret_file: {}: {error}", file.display())))
                .ok()
        });
        let bootstrap = match (self.bootstrap.as_deref(), self.join) {
            (None | Some("none"), None) => Bootstrap::None,
            (Some("init"), None) => Bootstrap::Init,
            (Some("join"), Some(member)) if self.join_token_file.is_some() || join_secret.is_some() => {
                Bootstrap::Join(member)
            }
            (Some("auto"), Some(nodes)) if join_secret.is_some() => {
                Bootstrap::Auto(nodes.split(',').map(|node| node.trim().to_owned()).collect())
            }
            (Some("auto"), _) => {
                mistakes.push(
                    "bootstrap: auto needs join (HOST:PORT of the first nodes) and join_secret_file"
                        .to_owned(),
                );
                Bootstrap::None
            }
            (Some("join"), _) => {
                mistakes
                    .push("bootstrap: join needs join (a member's HOST:PORT), and join_token_file or join_secret_file".to_owned());
                Bootstrap::None
            }
            (Some("init" | "none") | None, Some(_)) => {
                mistakes.push("join: only works with bootstrap = join or auto".to_owned());
                Bootstrap::None
            }
            (Some(other), _) => {
                mistakes.push(format!("bootstrap: {other:?} must be none, init, join or auto"));
                Bootstrap::None
            }
        };
        let log = self.log.unwrap_or_else(|| LOG.to_owned());
        if let Err(error) = tracing_subscriber::EnvFilter::try_new(&log) {
            mistakes.push(format!("log: {log:?}: {error}"));
        }
        let workers = self.workers.unwrap_or(0);
        if workers > WORKERS_MAX {
            mistakes.push(format!("workers: {workers} is more than {WORKERS_MAX}"));
        }
        let rate_limit_keys = self.rate_limit_keys.unwrap_or(RATE_LIMIT_KEYS);
        if !RATE_LIMIT_KEYS_RANGE.contains(&rate_limit_keys) {
            mistakes.push(format!("rate_limit_keys: {rate_limit_keys} is not 1000 to 16777216"));
        }
        let trusted_proxies = networks("trusted_proxies", &self.trusted_proxies, &mut mistakes);
        let trusted_identity_proxies =
            networks("trusted_identity_proxies", &self.trusted_identity_proxies, &mut mistakes);
        let mut dns_servers = Vec::new();
        for text in self.dns_servers {
            let text = text.trim();
            let address = text.parse().map(|ip: IpAddr| (ip, DNS_PORT).into()).or_else(|_| text.parse());
            match address {
                Ok(address) => dns_servers.push(address),
                Err(_) => mistakes.push(format!(
                    "dns_servers: {text:?} is not ADDRESS or ADDRESS:PORT, for example 10.0.0.2"
                )),
            }
        }
        let proxy_protocol = match self.proxy_protocol.as_deref() {
            None | Some("off") => None,
            Some("v1") => Some(gateway::ProxyProtocol::V1),
            Some("v2") => Some(gateway::ProxyProtocol::V2),
            Some("any") => Some(gateway::ProxyProtocol::Any),
            Some(other) => {
                mistakes.push(format!("proxy_protocol: {other:?} must be off, v1, v2 or any"));
                None
            }
        };
        if proxy_protocol.is_some() && trusted_proxies.is_empty() {
            mistakes.push("proxy_protocol: needs trusted_proxies, but there are none".to_owned());
        }
        if !mistakes.is_empty() {
            bail!("the settings are wrong:\n  {}", mistakes.join("\n  "));
        }
        let dialable = !peer.ip().is_unspecified() && peer.port() != 0;
        let nodes = match &bootstrap {
            Bootstrap::Auto(nodes) => nodes.as_slice(),
            Bootstrap::Join(member) => std::slice::from_ref(member),
            Bootstrap::None | Bootstrap::Init => &[],
        };
        let towards_nodes = || nodes.iter().find_map(|node| address_towards(node.parse().ok()?));
        let advertise = self
            .advertise
            .or_else(|| dialable.then(|| peer.to_string()))
            .or_else(|| towards_nodes().map(|ip| SocketAddr::new(ip, peer.port()).to_string()));
        let admin_advertise = self.admin_advertise.unwrap_or_else(|| {
            let host = advertise.as_deref().and_then(|address| address.rsplit_once(':'));
            match host {
                Some((host, _)) if admin.ip().is_unspecified() => format!("{host}:{}", admin.port()),
                _ => admin.to_string(),
            }
        });
        Ok(Settings {
            data,
            name: self.name.unwrap_or_else(host_name),
            proxy,
            proxy_tls,
            tcp,
            http2_plain,
            title_case_headers,
            underscores_in_headers,
            tls_tickets,
            workers,
            peer,
            admin,
            advertise,
            admin_advertise,
            admin_certificate,
            console,
            trusted_proxies,
            trusted_identity_proxies,
            zone: self.zone,
            dns_servers,
            proxy_protocol,
            limits,
            traffic_disk,
            shutdown_delay,
            grace,
            promote_after,
            cluster_size: self.cluster_size,
            remove_after,
            rate_limit_keys,
            log_json,
            log,
            access_log: to.map(|to| gateway::AccessLog { to, json: log_json }),
            bootstrap,
            join_token_file: self.join_token_file,
            join_secret,
            admin_token_file: self.admin_token_file,
        })
    }
}

/// Checks the paths of the data folder and of files.
fn check_files(data: &Path, files: &[(&str, &Option<PathBuf>)], mistakes: &mut Vec<String>) {
    let (length, socket) = (data.as_os_str().len(), data.join(SOCKET_FILE).as_os_str().len());
    if let Some(over) = socket.checked_sub(SOCKET_PATH_BYTES_MAX).filter(|over| *over > 0) {
        mistakes.push(format!(
            "data: the path has {length} bytes, and may have {}, because the node's admin socket is in this folder",
            length - over
        ));
    }
    for (setting, file) in files {
        if file.as_deref() == Some(Path::new("-")) {
            mistakes.push(format!("{setting}: must be a file, not `-`"));
        }
    }
}

/// The address of this machine from which it reaches another one. Sends nothing.
pub(crate) fn address_towards(other: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if other.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(other).ok()?;
    socket.local_addr().ok().map(|own| own.ip())
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim();
    if name.is_empty() { "node".to_owned() } else { name.to_owned() }
}

/// Reads the networks of this setting, and adds a message to `mistakes` for each that is not a
/// network.
fn networks(setting: &str, texts: &[String], mistakes: &mut Vec<String>) -> Vec<Cidr> {
    let read = |text: &String| match text.trim().parse() {
        Ok(network) => Some(network),
        Err(_) => {
            mistakes.push(format!("{setting}: {text:?} is not a network, for example 10.0.0.0/8"));
            None
        }
    };
    texts.iter().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_mistakes_are_reported_together() {
        let given = RawSettings {
            proxy: Some("nowhere".into()),
            proxy_tls: Some("8443".into()),
            tcp: vec!["nowhere".into(), "proxy-tls=127.0.0.1:1".into(), "A=127.0.0.1:1".into()],
            http2_plain: Some("yes".into()),
            title_case_headers: Some("yes".into()),
            tls_tickets: Some("maybe".into()),
            proxy_protocol: Some("v2".into()),
            grace: Some("soon".into()),
            advertise: Some("0.0.0.0:1".into()),
            bootstrap: Some("magic".into()),
            log_format: Some("xml".into()),
            log: Some("raft=loud".into()),
            workers: Some(1 << 20),
            rate_limit_keys: Some(1),
            dns_servers: vec!["ns1".into()],
            trusted_proxies: vec!["10.0.0.0/33".into()],
            trusted_identity_proxies: vec!["auth.internal".into()],
            head_bytes_max: Some(1),
            header_timeout: Some("1ms".into()),
            stall_timeout: Some("ever".into()),
            compression_memory: Some("much".into()),
            body_memory: Some("1MB".into()),
            cache_memory: Some("all".into()),
            traffic_disk: Some("1MiB".into()),
            access_log: Some(String::new()),
            ..RawSettings::default()
        };
        let error = given.check().unwrap_err().to_string();
        for what in [
            "proxy: ",
            "proxy_tls",
            "tcp: \"nowhere\" is not NAME=ADDRESS:PORT",
            "tcp: proxy-tls is",
            "tcp: \"A=127.0.0.1:1\"",
            "http2_plain",
            "title_case_headers",
            "tls_tickets",
            "proxy_protocol",
            "grace",
            "advertise",
            "bootstrap",
            "log_format",
            "log: ",
            "workers",
            "rate_limit_keys",
            "dns_servers",
            "trusted_proxies: \"10.0.0.0/33\" is not a network",
            "trusted_identity_proxies: \"auth.internal\" is not a network",
            "head_bytes_max: 1 is not 8192 to 1048576",
            "header_timeout",
            "stall_timeout",
            "compression_memory",
            "body_memory",
            "cache_memory",
            "traffic_disk",
            "access_log",
        ] {
            assert!(error.contains(what), "{what}: {error}");
        }
    }

    #[test]
    fn name_servers_use_port_53_unless_another_is_given() {
        let servers = ["10.0.0.2", " 10.0.0.2:5353", "fd00::2", "[fd00::2]:5353"].map(String::from);
        let given = RawSettings { dns_servers: servers.into(), ..RawSettings::default() };
        let addresses: Vec<String> =
            given.check().unwrap().dns_servers.iter().map(SocketAddr::to_string).collect();
        assert_eq!(addresses, ["10.0.0.2:53", "10.0.0.2:5353", "[fd00::2]:53", "[fd00::2]:5353"]);
    }

    #[test]
    fn proxies_that_report_addresses_are_not_trusted_with_identities() {
        let given = RawSettings { trusted_proxies: vec!["10.0.0.0/8".into()], ..RawSettings::default() };
        let settings = given.check().unwrap();
        assert_eq!((settings.trusted_proxies.len(), settings.trusted_identity_proxies.len()), (1, 0));
    }

    #[test]
    fn the_advertised_admin_address_can_be_reached() {
        let given = RawSettings {
            admin: Some("0.0.0.0:9000".into()),
            advertise: Some("node1:7000".into()),
            ..RawSettings::default()
        };
        assert_eq!(given.check().unwrap().admin_advertise, "node1:9000");
    }

    #[test]
    fn the_access_log_is_off_by_default() {
        let access_log = |text: Option<&str>| {
            let given = RawSettings {
                access_log: text.map(str::to_owned),
                log_format: Some("json".into()),
                ..RawSettings::default()
            };
            given.check().unwrap().access_log
        };
        assert_eq!((access_log(None), access_log(Some("off"))), (None, None));
        for (text, to) in [
            ("stdout", Destination::Stdout),
            ("stderr", Destination::Stderr),
            ("/var/log/phalanx/access.log", Destination::File("/var/log/phalanx/access.log".into())),
        ] {
            assert_eq!(access_log(Some(text)), Some(gateway::AccessLog { to, json: true }));
        }
    }

    #[test]
    fn flags_override_the_file_and_the_file_overrides_defaults() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("settings.toml");
        std::fs::write(&file, "name = \"file\"\ngrace = \"3s\"\n").unwrap();
        let given = RawSettings { name: Some("flag".into()), ..RawSettings::default() };
        let settings = given.over_file(Some(file.clone())).unwrap().check().unwrap();
        assert_eq!((settings.name.as_str(), settings.grace), ("flag", Duration::from_secs(3)));
        assert_eq!(settings.proxy, "0.0.0.0:8080".parse().unwrap());
    }

    #[test]
    fn mistakes_in_the_file_are_reported_with_all_others() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("settings.toml");
        std::fs::write(&file, "colour = \"red\"\nworker = 2\nhead_bytes_max = \"1\"\ngrace = \"soon\"\n")
            .unwrap();
        let given = RawSettings { proxy: Some("nowhere".into()), ..RawSettings::default() };
        let error = given.over_file(Some(file)).unwrap().check().unwrap_err().to_string();
        for what in [
            "colour: there is no such field",
            "worker: there is no such field: did you mean workers?",
            "head_bytes_max: is the text \"1\", but must be a whole number",
            "grace: \"soon\"",
            "proxy: \"nowhere\"",
        ] {
            assert!(error.contains(what), "{what}: {error}");
        }
    }

    #[test]
    fn the_data_folder_has_room_for_the_path_of_its_socket() {
        let check = |length: usize| {
            RawSettings { data: Some("d".repeat(length).into()), ..RawSettings::default() }.check()
        };
        assert!(check(96).is_ok());
        let error = check(149).unwrap_err().to_string();
        assert!(error.contains("the path has 149 bytes, and may have 96"), "{error}");
    }
}
