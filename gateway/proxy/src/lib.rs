//! The data plane: turns a [`Config`](model::Config) into a proxy. It is independent of the
//! cluster.
//!
//! [`Gateway::start`] takes settings and a stream of configs, and starts a worker thread for each
//! core. The modules are layers, from top to bottom: `server` accepts connections, and `proxy`
//! handles a request. The crate `gateway-routes` compiles configs and finds routes. Policy types
//! come from a [`Catalog`].

#![warn(clippy::too_many_lines)]

#[doc(hidden)]
pub mod fuzzing;
mod gateway;
mod proxy;
mod server;
mod settings;

pub use gateway_core::{
    client::proxy_protocol::ProxyProtocol,
    message::{
        error::Error,
        matcher::{Arrival, Head},
        path,
        pattern::PathPattern,
        reason::Reason,
        retry_after::retry_after,
    },
    observe::{
        access::{AccessLog, Destination},
        metrics::Registry,
        queue::SinkState,
        redact,
        samples::{MatchedNames, RecentRequest, Samples},
        tap::{TapBatch, TapError},
    },
    outside,
    support::{
        freshness::{ConfigFreshness, Moment},
        limits::{Http2Limits, Limits},
        rate_limits::RateLimits,
    },
    tls::{
        CertificateInfo, ChallengeAnswer, Challenges, ClientCertificate, CrlInfo,
        ReadCertificateError, client::describe_crls, key_pair,
    },
};
pub use gateway_routes::{CompiledConfig, sinks::Webhook};
pub use policy::Catalog;
pub use upstream::{
    health::{
        availability::DefaultCheck,
        checks::{CheckResult, Checks},
        diagnosis::{FailingName, FailingTarget, TargetFault},
    },
    sources::{LookupFailure, NoInstance, Resolution, Source, SourceAnswers, Sources},
};

pub use gateway::{ConnectionCounts, Gateway, Installed, trial};
pub use proxy::sinks::webhook::{WEBHOOK_TIMEOUT, WebhookFailure};
pub use settings::{AuditLog, AuditPositions, Handovers, Options, Settings};
