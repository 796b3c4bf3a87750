//! The data plane: turns a [`Config`](model::Config) into a proxy. It is independent of the
//! cluster.
//!
//! [`Gateway::start`] takes settings and a stream of configs, and starts a worker thread for each
//! core. The modules are layers, from top to bottom: `server` accepts connections, `proxy` handles
//! a request, and `compiled` compiles configs and finds routes. `check` finds the errors and
//! warnings of a change. Policy types come from a [`Catalog`].

#![warn(clippy::too_many_lines)]

mod check;
mod compiled;
#[doc(hidden)]
pub mod fuzzing;
mod gateway;
mod proxy;
mod server;
mod settings;
mod test_faults;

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
        packed::{PackError, UnpackError, pack, unpack},
        rate_limits::RateLimits,
    },
    tls::{
        CertificateInfo, ChallengeAnswer, Challenges, ClientCertificate, CrlInfo,
        ReadCertificateError, client::describe_crls,
    },
};
pub use policy::Catalog;
pub use upstream::{
    health::{
        availability::DefaultCheck,
        checks::{CheckResult, Checks},
        diagnosis::{FailingName, FailingTarget, TargetFault},
    },
    sources::{LookupFailure, NoInstance, Resolution, Source, SourceAnswers, Sources},
};

pub use check::{
    Input, certificates::certificate_warnings, check, check_applied, effects::Effects,
    lost_hosts::UncoveredHost, takeovers::is_takeover,
};
pub use compiled::{CompiledConfig, sinks::Webhook};
pub use gateway::{ConnectionCounts, Gateway, Installed, trial};
pub use proxy::sinks::webhook::{WEBHOOK_TIMEOUT, WebhookFailure};
pub use settings::{AuditLog, AuditPositions, Handovers, Options, Settings};
