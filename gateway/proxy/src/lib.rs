//! The data plane: turns a [`Config`](model::Config) into a proxy. It is independent of the
//! cluster.
//!
//! [`Gateway::start`] takes settings and a stream of configs, and starts a worker thread for each
//! core. The modules are layers, and each uses only the layers below it, from top to bottom:
//! `server` accepts connections, `proxy` handles a request, `plan` compiles configs and finds
//! routes, `policy` contains the policies, `upstream` sends requests to targets, `client`, `tls`
//! and `observe` contain what belongs to client connections, certificates and logs, `message`
//! contains HTTP messages, and `support` contains general building blocks.

#![warn(clippy::too_many_lines)]

#[doc(hidden)]
pub mod benching;
mod client;
#[doc(hidden)]
pub mod fuzzing;
mod gateway;
mod message;
mod observe;
mod plan;
mod policy;
mod proxy;
mod server;
mod settings;
mod support;
mod tls;
mod upstream;

pub use client::proxy_protocol::ProxyProtocol;
pub use gateway::{Gateway, Installed, trial};
pub use message::{
    error::Error,
    matcher::{Arrival, Head},
    path,
    reason::{AddedReason, Reason},
};
pub use observe::access::{AccessLog, Destination};
pub use observe::metrics::Registry;
pub use observe::samples::{MatchedNames, RecentRequest, Samples};
pub use observe::{
    queue::SinkState,
    tap::{TapBatch, TapError},
};
pub use plan::{Plan, check::check};
pub use policy::{
    Catalog,
    cache::{ChangedPages, Mark, NodeCache, PageAddress, PurgeKind, Purges},
    provider::{
        Logout, Providers, SessionChannels,
        refresh::{RefreshJob, Refreshed, TokenAnswer, TokenRefresh},
    },
    standard_policies,
    waf::AttackLog,
};
pub use settings::{AuditLog, Options, Settings};
pub use support::{
    cidr::Cidr,
    lease::{Lease, Moment},
    limits::{Http2Limits, Limits},
    packed::{pack, unpack},
    rate_limits::{KeyName, Pushers, QuotaPeriod, RateLimits},
};
pub use tls::{CertificateInfo, ChallengeAnswer, Challenges, ClientCertificate};
pub use upstream::checks::{CheckResult, Checks};
