//! The settings of this process: flags, then the environment, then a file, then defaults. They are
//! checked once, at the start.
//!
//! This file declares the settings that `node` uses. `gateway` declares the settings of the data
//! plane.

mod sources;
mod values;

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    path::PathBuf,
    time::Duration,
};

use backup_keys::PublicKey;
use gateway_proxy::{AccessLog, Destination};
use journal::DataDir;
use model::{
    Name,
    cluster::Voting,
    settings::{
        Heading::{Backups, Forming, Logs, Memory, Node, Proxies, Traffic},
        Reader, group, list, optional,
        parse::{duration, number_in, one_of, path, size, switch, text},
        setting,
    },
};

pub(crate) use self::{sources::RawSettings, values::Bootstrap};
use crate::{
    os::{data_key::DataKey, descriptors::Descriptors},
    tokens::JoinSecret,
};

/// The default of the setting `proxy`.
const DEFAULT_PROXY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 8080);
/// The minimum of the setting `remove_after`.
const REMOVE_AFTER_MIN: Duration = Duration::from_secs(5);
/// The minimum of the setting `backup_every`.
const BACKUP_EVERY_MIN: Duration = Duration::from_secs(1);

model::declare_settings! {
    /// The checked settings of this process.
    pub(crate) struct Settings {
        /// Directory for everything that the node keeps. Only one process can use it. Other users
        /// can't read it
        pub(crate) data: PathBuf = setting(Node, values::data_dir(), "phalanx-data"),
        /// File outside the data directory with the key that
        /// [encrypts it](../recipes/encryption-at-rest.md): 64 hexadecimal digits. For a rotation,
        /// the second line has the old key [default: the systemd credential `data-key`, if it
        /// exists]
        pub(crate) data_key: Option<DataKey> =
            optional(Node, values::data_key()).named("data_key_file"),
        /// Name of the node in messages and lists [default: the host's name]
        pub(crate) name: String =
            optional(Node, text("NAME")).map(|name| name.unwrap_or_else(host_name)),
        /// Addresses for clients, without TLS. A list: repeat the flag, or use commas
        /// [default: 0.0.0.0:8080]
        pub(crate) proxy: Vec<SocketAddr> = list(Node, values::address(8080))
            .map(|given| if given.is_empty() { vec![DEFAULT_PROXY] } else { given }),
        /// Addresses for clients with [TLS](tls.md), over HTTP/2 and HTTP/1.1. A list, like `proxy`
        pub(crate) proxy_tls: Vec<SocketAddr> = list(Node, values::address(8443)),
        /// Addresses for [TCP routes](tcp.md), with the names that the routes use:
        /// `postgres=0.0.0.0:5432`. A list: repeat the flag, or use commas
        pub(crate) tcp: Vec<(Name, SocketAddr)> = list(Node, values::tcp_listener()),
        /// Socket of `gwnode announcer` on this machine. With it, the node can hold
        /// [floating IPs](../recipes/floating-ip.md)
        pub(crate) announcer: Option<PathBuf> = optional(Node, path("SOCKET")),
        /// How long the holder of a floating IP may be silent before another node takes over, from
        /// 1s to 30s. Use the same value on all nodes
        pub(crate) takeover_after: Duration = setting(Node, values::takeover_after(), "1s"),
        /// Address for other nodes: TCP for Raft and joining, UDP for gossip
        pub(crate) peer: SocketAddr = setting(Node, values::address(7000), "0.0.0.0:7000"),
        /// Address for the admin API, which is available once the node is in a cluster
        pub(crate) admin: SocketAddr = setting(Node, values::address(9000), "127.0.0.1:9000"),
        /// `HOST:PORT` at which other nodes reach this node [default: `peer`. If that is `0.0.0.0`,
        /// a node that joins uses the address from which it reaches the member]
        pub(crate) advertise: Option<String> = optional(Node, values::reachable_address()),
        /// `HOST:PORT` at which others reach the admin API [default: `admin`; for `0.0.0.0` the
        /// advertised host]
        pub(crate) admin_advertise: String =
            optional(Node, values::reachable_address()).map(Option::unwrap_or_default),
        /// Name of a certificate of the config that
        /// [web browsers](../recipes/console.md#without-gwctl) get on the admin port
        pub(crate) admin_certificate: Option<Name> = optional(Node, values::object_name()),
        /// Serve the web console, and accept its cookie: `on` or `off`
        pub(crate) console: bool = setting(Node, switch(), "on"),
        /// Keys that rate limits, quotas and concurrency limits count at the same time, 1,000 to
        /// 16,777,216. With more, the least used ones are forgotten. A key in use needs 200 to 850
        /// bytes
        pub(crate) rate_limit_keys: usize =
            setting(Memory, number_in(1_000..=16_777_216), "262144"),
        pub(crate) options: gateway_proxy::Options = group(),
        pub(crate) limits: gateway_proxy::Limits = group(),
        /// How long the node continues to accept connections after a SIGTERM, while `/readyz`
        /// already answers 503. Make this longer than the time between two health checks of your
        /// load balancer. A [removed node](../recipes/operations.md#remove-a-node) accepts
        /// credentials for this long
        pub(crate) shutdown_delay: Duration = setting(Proxies, duration(), "0s"),
        /// How long open requests and connections may take to finish after a SIGTERM and
        /// `shutdown_delay`, also at a floating IP
        pub(crate) grace: Duration = setting(Proxies, duration(), "10s"),
        /// Disk space for the platform's [files](files.md#limits): its schemas, rule sets and sites,
        /// with their earlier versions. Use the same value on all nodes
        pub(crate) files_bytes_max: u64 = setting(Node, size(), "1GiB"),
        /// The same for each team
        pub(crate) team_files_bytes_max: u64 = setting(Node, size(), "256MiB"),
        /// Disk space for the statistics of earlier [traffic](../recipes/traffic.md), at least
        /// 16MiB. If it is full, the oldest minutes are deleted first, then the oldest hours. The
        /// days of other nodes take at most half of it. The counts for bills are kept in
        /// addition. `0` stores none
        pub(crate) traffic_disk: u64 = setting(Traffic, values::traffic_disk(), "512MiB"),
        /// Existing directory into which the node writes
        /// [encrypted backups](../recipes/backups.md#scheduled-backups). Without it, the node
        /// writes none
        pub(crate) backup_dir: Option<PathBuf> = optional(Backups, path("DIR")),
        /// Public keys (`age1…`) whose private keys open the backups, at most 32. Required with
        /// `backup_dir`. A list: repeat the flag, or use commas
        pub(crate) backup_encrypt_to: Vec<PublicKey> = list(Backups, values::public_key()),
        /// Minimum time between two backups, at least 1s. Without changes, the node writes one a
        /// day
        pub(crate) backup_every: Duration = setting(Backups, duration(), "1h"),
        /// The node keeps this many of its newest backups, and also the last backup of this many
        /// days. 1 to 1,000,000
        pub(crate) backup_keep: usize = setting(Backups, number_in(1..=1_000_000), "14"),
        /// What to log: `info`, or `info,raft=debug`. Lines with the target `audit` say who changed
        /// what. Unless they are named, `h2` logs nothing, `openraft` only errors, and `chitchat`
        /// and `sled` at most warnings
        pub(crate) log: String = setting(Logs, values::log_filter(), "info"),
        /// Format of the log and the access log: `text` or `json`. The log goes to stderr
        pub(crate) log_json: bool =
            setting(Logs, one_of("LOG_FORMAT", &[("text", false), ("json", true)]), "text")
                .named("log_format"),
        /// Where to write a line for each request and each TCP connection: `off`, `stdout` (or
        /// `on`), `stderr`, or the path of a file to append to. Routes can
        /// [override this](../recipes/logs.md#access-log)
        pub(crate) access_log: Option<Destination> =
            setting(Logs, values::log_destination(), "off"),
        /// What a node with an empty data directory does: `auto`
        /// [finds the others](#peer-discovery), `init` forms a cluster, `join` joins
        /// one, `none` waits for `gwctl` [default: `none`]
        pub(crate) bootstrap: Bootstrap = setting(Forming, Bootstrap::parser(), "none"),
        /// For `auto` and `join`: `HOST:PORT` of the first nodes, with commas between them
        pub(crate) join: Vec<String> =
            optional(Forming, values::addresses()).map(Option::unwrap_or_default),
        /// File with a secret of at least 32 characters, for `auto` and `join`. With it, anyone can
        /// add a node
        pub(crate) join_secret: Option<JoinSecret> =
            optional(Forming, values::join_secret()).named("join_secret_file"),
        /// File with the join token. `init` writes it, for 16 nodes and one hour, and again at a
        /// start without one. `join` waits for it
        pub(crate) join_token_file: Option<PathBuf> = optional(Forming, values::token_file()),
        /// File into which `init` writes the first admin token
        pub(crate) admin_token_file: Option<PathBuf> = optional(Forming, values::token_file()),
        /// For `init` and `auto`: a config document, as YAML text. The node applies it at its start
        /// if the cluster's config has no revision yet
        pub(crate) initial_config: Option<String> = optional(Forming, text("YAML")),
        /// The maximum number of [voters](#voters): `3`, `5` or `7`. The highest value that a
        /// member sets counts [default: 3 if `cluster_size` is below 5, and else 5]
        pub(crate) voters_max: Option<u32> =
            optional(Forming, one_of("3|5|7", &[("3", 3_u32), ("5", 5), ("7", 7)])),
        /// With `off`, the node serves clients, but never votes or leads
        pub(crate) may_vote: bool = setting(Forming, switch(), "on"),
        /// How long a node must be up to date before it votes, unless it replaces a lost voter or
        /// brings the voters to three. The leader's value counts
        pub(crate) promote_after: Duration = setting(Forming, duration(), "10s"),
        /// How many members the cluster should have at least. While it has more, the leader
        /// [removes silent ones](#replaced-nodes). The leader's value counts
        pub(crate) cluster_size: Option<usize> = optional(Forming, values::cluster_size()),
        /// How long a member above `cluster_size` may be silent, at least 5s
        pub(crate) remove_after: Duration = setting(Forming, duration(), "5m"),
        /// Keeps the [controller](registries.md#gateway-api-controller) for the Kubernetes Gateway
        /// API on. The registry `prod` gets these fields of `gateway_api`, in JSON. A new value
        /// applies once all nodes have it
        pub(crate) gateway_api: Option<serde_json::Value> =
            optional(Forming, values::gateway_api()),
    }
    check = Settings::check;
}

impl Settings {
    /// Returns the settings for a new data plane.
    pub(crate) fn data_plane(
        &self,
        data: &DataDir,
        descriptors: &Descriptors,
    ) -> gateway_proxy::Settings {
        let mut proxy = gateway_proxy::Settings::new(DEFAULT_PROXY);
        proxy.name.clone_from(&self.name);
        proxy.listen.clone_from(&self.proxy);
        proxy.listen_tls.clone_from(&self.proxy_tls);
        proxy.listen_tcp.clone_from(&self.tcp);

        proxy.access_log = self.access_log.clone().map(|to| AccessLog {
            to,
            json: self.log_json,
        });
        proxy.route_log.json = self.log_json;

        proxy.data = Some(data.subdirectory("gateway"));
        proxy.options.clone_from(&self.options);
        proxy.limits.clone_from(&self.limits);
        proxy.limits.connections_max =
            descriptors.clamp_connections_max(self.limits.connections_max);
        proxy.limits.descriptors_end = descriptors.proxy_end;
        proxy
    }

    /// Returns the settings that decide who votes, for this node's entry in the list of members.
    pub(crate) fn voting(&self) -> Voting {
        // A cluster that is meant to have fewer than five members gets three voters.
        let default_voters_max = match self.cluster_size {
            Some(..5) => Some(3),
            _ => None,
        };
        Voting {
            zone: self.options.zone.clone().unwrap_or_default(),
            never_votes: !self.may_vote,
            voters_max: self.voters_max.or(default_voters_max),
        }
    }

    /// Checks the constraints that involve several settings.
    fn check(&self, reader: &mut Reader) {
        for (index, (name, _)) in self.tcp.iter().enumerate() {
            if self.tcp[..index].iter().any(|(earlier, _)| earlier == name) {
                reader.reject(
                    "tcp",
                    format!("there are two listeners with the name {name}"),
                );
            }
        }

        if self.cluster_size.is_some() && self.remove_after < REMOVE_AFTER_MIN {
            reader.reject("remove_after", "must be at least 5s");
        }
        if let Some(key) = &self.data_key
            && key.is_inside(&self.data)
        {
            reader.reject(
                "data_key_file",
                "must be outside the data directory, or each copy of the data has the key",
            );
        }

        self.check_proxy_addresses(reader);
        self.check_backups(reader);
        self.check_bootstrap(reader);
    }

    fn check_proxy_addresses(&self, reader: &mut Reader) {
        // An empty list must not open the default port.
        if reader.input.get("proxy").is_some_and(Vec::is_empty) {
            reader.reject("proxy", "needs at least one address");
        }

        let mut seen = BTreeSet::new();
        for (name, addresses) in [("proxy", &self.proxy), ("proxy_tls", &self.proxy_tls)] {
            for address in addresses {
                if address.port() != 0 && !seen.insert(address) {
                    let reason = format!("{address} may be only once in proxy and proxy_tls");
                    reader.reject(name, reason);
                }
            }
        }
    }

    fn check_bootstrap(&self, reader: &mut Reader) {
        let has_secret = self.join_secret.is_some();
        let has_credential = has_secret || self.join_token_file.is_some();
        match self.bootstrap {
            Bootstrap::Auto if self.join.is_empty() || !has_secret => {
                reader.reject(
                    "bootstrap",
                    "auto needs join (HOST:PORT of the first nodes) and join_secret_file",
                );
            }
            Bootstrap::Join if self.join.is_empty() || !has_credential => {
                let reason = "join needs join (a member's HOST:PORT), and join_token_file or \
                              join_secret_file";
                reader.reject("bootstrap", reason);
            }
            Bootstrap::None | Bootstrap::Init if !self.join.is_empty() => {
                reader.reject("join", "only works with bootstrap = join or auto");
            }
            _ => {}
        }
    }

    fn check_backups(&self, reader: &mut Reader) {
        if self.backup_every < BACKUP_EVERY_MIN {
            reader.reject("backup_every", "must be at least 1s");
        }

        // Look at the raw input, so that an invalid key is not also reported as missing.
        let has_keys = reader
            .input
            .get("backup_encrypt_to")
            .is_some_and(|keys| !keys.is_empty());
        if self.backup_dir.is_some() && !has_keys {
            reader.reject(
                "backup_encrypt_to",
                "backup_dir needs a public key from `age-keygen`",
            );
        }
        if self.backup_dir.is_none() && has_keys {
            reader.reject("backup_encrypt_to", "only works with backup_dir");
        }

        if !self.backup_encrypt_to.is_empty()
            && let Err(error) = backup_keys::encryptor(&self.backup_encrypt_to)
        {
            reader.reject("backup_encrypt_to", error);
        }
    }

    /// Derives the advertised addresses that are not set from the addresses of the listeners.
    fn derive_addresses(&mut self) {
        if self.advertise.is_none() {
            self.advertise = self.default_advertise().map(|address| address.to_string());
        }
        if self.admin_advertise.is_empty() {
            self.admin_advertise = self.default_admin_advertise();
        }
    }

    fn default_advertise(&self) -> Option<SocketAddr> {
        let is_dialable = !self.peer.ip().is_unspecified() && self.peer.port() != 0;
        if is_dialable {
            return Some(self.peer);
        }

        // Use the local address that routes to a node in `join`. Host names are skipped.
        let ip = self
            .join
            .iter()
            .find_map(|node| address_towards(node.parse().ok()?))?;
        Some(SocketAddr::new(ip, self.peer.port()))
    }

    fn default_admin_advertise(&self) -> String {
        if self.admin.ip().is_unspecified()
            && let Some(advertise) = &self.advertise
            && let Some((host, _)) = advertise.rsplit_once(':')
        {
            return format!("{host}:{}", self.admin.port());
        }
        self.admin.to_string()
    }
}

/// Returns the local IP address that routes to `remote`. Sends no packets.
pub(crate) fn address_towards(remote: SocketAddr) -> Option<IpAddr> {
    let unspecified: IpAddr = if remote.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((unspecified, 0)).ok()?;
    // Connecting a UDP socket makes the kernel choose the source address.
    socket.connect(remote).ok()?;
    socket.local_addr().ok().map(|local| local.ip())
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim();
    if name.is_empty() {
        "node".to_owned()
    } else {
        name.to_owned()
    }
}

#[cfg(test)]
mod tests;
