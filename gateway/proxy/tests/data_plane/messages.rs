//! Forwarding of requests and responses, the rules of HTTP/1.1, and known attacks on gateways.

mod duplex;
mod edges;
mod forwarding;
mod framing;
mod http_rules;
mod http_versions;
mod installs;
mod interim;
mod keep_alive;
mod known_failures;
mod known_paths;
mod lingering;
mod proxy;
mod responses;
mod spellings;
mod splicing;
mod suffixes;
mod transfer_encoding;
mod upgrades;
