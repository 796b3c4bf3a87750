//! The fields of a log line. A line does not contain the query, which may contain keys and other
//! secrets.

use std::{cell::OnceCell, net::IpAddr, time::Duration};

use base::clock::Timestamp;
use http::HeaderName;
use traffic::otlp::TraceId;

use super::StepLine;
use crate::{
    message::reason::Reason,
    observe::{
        Outcome,
        record::{Details, ExchangeRecord, RequestSummary},
    },
};

macro_rules! fields {
    ($($field:ident $name:literal,)*) => {
        /// A field that the proxy itself writes. `docs/recipes/logs.md` explains each of them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Field {
            $(#[doc = concat!("`", $name, "`")] $field,)*
        }

        impl Field {
            /// All fields, in their order in a line.
            pub const ALL: &[Self] = &[$(Self::$field,)*];

            /// Returns the name in JSON lines and in conditions.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$field => $name,)* }
            }

            /// Returns the field with this name.
            pub fn from_name(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$field),)*
                    _ => None,
                }
            }
        }

        impl<'e> Line<'e> {
            /// Calls `visit` with the name and value of each of these fields that is set. Unlike a
            /// loop, this lets the compiler specialize the code for each field.
            #[inline]
            pub(super) fn for_each_field(
                &self,
                fields: Fields<'_>,
                mut visit: impl FnMut(&'static str, Item<'e>),
            ) {
                $(
                    // The fields of policies come before the steps.
                    if matches!(Field::$field, Field::Steps) {
                        let added = &self.details.policy_fields;
                        for (name, item) in added.texts().chain(added.numbers()) {
                            if !fields.omitted.contains(&name) {
                                visit(name, item);
                            }
                        }
                    }
                    if fields.has(Field::$field) && let Some(item) = self.get(Field::$field) {
                        visit($name, item);
                    }
                )*
            }
        }
    };
}

fields! {
    Timestamp "timestamp",
    Client "client",
    Method "method",
    Host "host",
    Path "path",
    Status "status",
    Reason "reason",
    Code "code",
    Detail "detail",
    Policy "policy",
    BytesIn "bytes_in",
    BytesOut "bytes_out",
    DurationMs "duration_ms",
    Route "route",
    Consumer "consumer",
    Auth "auth",
    Upstream "upstream",
    Target "target",
    TargetMs "target_ms",
    Retries "retries",
    Hedges "hedges",
    HedgeWon "hedge_won",
    Cost "cost",
    Steps "steps",
    RequestId "request_id",
    TraceId "trace_id",
    Revision "revision",
}

/// A set of fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fields<'a> {
    /// One bit for each [`Field`], at the position of its discriminant.
    bits: u64,
    /// The fields of policies that are not in the set.
    omitted: &'a [&'static str],
}

impl Fields<'static> {
    /// All fields of the proxy and of policies.
    pub const ALL: Self = Self {
        bits: u64::MAX,
        omitted: &[],
    };
    /// The fields in the access log of a node.
    pub(super) const ACCESS_LOG: Self = Self::ALL.without(Field::Code).without(Field::Revision);
}

impl Fields<'_> {
    /// Returns the set without this field.
    pub const fn without(self, field: Field) -> Self {
        Self {
            bits: self.bits & !(1 << field as u32),
            ..self
        }
    }

    /// Returns the set without the fields of policies that have these names.
    pub(super) fn omitting<'o>(self, omitted: &'o [&'static str]) -> Fields<'o> {
        Fields {
            bits: self.bits,
            omitted,
        }
    }

    pub(super) const fn has(self, field: Field) -> bool {
        self.bits & (1 << field as u32) != 0
    }
}

/// The value of a field.
#[derive(Debug, Clone, Copy)]
pub(super) enum Item<'e> {
    Text(&'e str),
    Number(u64),
    /// A duration, which is written in milliseconds.
    Millis(Duration),
    /// A flag that is set. A flag that is not set has no value, and is left out of the line.
    True,
    Address(IpAddr),
    /// A point in time.
    Time(Timestamp),
    Trace(&'e TraceId),
    Steps(&'e [StepLine]),
}

/// The line of a finished request.
#[derive(Debug)]
pub struct Line<'e> {
    pub(crate) summary: &'e RequestSummary,
    pub(crate) details: &'e Details,
    pub(super) outcome: &'e Outcome,
    /// The end of the request. The clock is read only if the request is recorded.
    time: OnceCell<Timestamp>,
}

impl<'e> Line<'e> {
    /// Combines the record of a request with its outcome. Returns `None` if it has no details.
    pub fn new(record: &'e ExchangeRecord, outcome: &'e Outcome) -> Option<Self> {
        let details = record.details.as_deref()?;
        Some(Self {
            summary: &record.summary,
            details,
            outcome,
            time: OnceCell::new(),
        })
    }

    /// Creates the line of a request that ended at the Unix epoch.
    #[cfg(test)]
    pub(super) fn at_epoch(record: &'e ExchangeRecord, outcome: &'e Outcome) -> Self {
        Self {
            time: OnceCell::from(Timestamp::EPOCH),
            ..Self::new(record, outcome).unwrap()
        }
    }

    /// Returns the end of the request.
    pub(super) fn time(&self) -> Timestamp {
        *self.time.get_or_init(Timestamp::now)
    }

    /// True for a response with a server error.
    pub(super) fn is_error(&self) -> bool {
        self.outcome.status.as_u16() >= 500
    }

    /// Returns the value of a field, or `None` if the line lacks it.
    #[inline(always)]
    pub(super) fn get(&self, field: Field) -> Option<Item<'e>> {
        let summary = self.summary;
        let details = self.details;
        let outcome = self.outcome;
        match field {
            Field::Timestamp => Some(Item::Time(self.time())),
            Field::Client => summary.client.map(Item::Address),
            Field::Method => summary.get(&summary.method).map(Item::Text),
            Field::Host => summary.get(&summary.host).map(Item::Text),
            // Only an invalid head has no method. A valid head has a path, even if it is empty.
            Field::Path => {
                (!summary.method.is_empty()).then(|| Item::Text(summary.text(&summary.path)))
            }
            Field::Status => Some(Item::Number(outcome.status.as_u16().into())),
            Field::Reason => outcome.reason.map(Reason::as_str).map(Item::Text),
            Field::Code => outcome.reason.map(Reason::code).map(Item::Text),
            // A team can tap requests, but may be unable to read the rules of the policy.
            Field::Detail if !summary.policy.is_empty() => None,
            Field::Detail => summary.get(&summary.cause).map(Item::Text),
            Field::Policy => summary.get(&summary.policy).map(Item::Text),
            Field::BytesIn => Some(Item::Number(outcome.bytes_in)),
            Field::BytesOut => Some(Item::Number(outcome.bytes_out)),
            Field::DurationMs => Some(Item::Millis(outcome.duration)),
            Field::Route => summary.route().map(Item::Text),
            Field::Consumer => summary.get(&summary.consumer).map(Item::Text),
            Field::Auth => details.auth.as_deref().map(Item::Text),
            Field::Upstream if summary.attempts.is_empty() => None,
            Field::Upstream => summary.get(&summary.upstream).map(Item::Text),
            Field::Target => Some(Item::Text(summary.text(&summary.last_attempt()?.target))),
            Field::TargetMs => Some(Item::Millis(summary.last_attempt()?.time())),
            Field::Retries => Some(Item::Number(summary.retries().into())),
            Field::Hedges => match summary.hedges() {
                0 => None,
                hedges => Some(Item::Number(hedges as u64)),
            },
            Field::HedgeWon => summary.hedge_won.then_some(Item::True),
            Field::Cost => outcome.cost.map(Item::Number),
            Field::Steps => (!summary.steps.is_empty()).then_some(Item::Steps(&summary.steps)),
            Field::RequestId => summary.get(&summary.id).map(Item::Text),
            Field::TraceId => Some(Item::Trace(&details.trace.as_ref()?.id)),
            Field::Revision => Some(Item::Number(summary.revision.0)),
        }
    }

    /// Returns the value of a string field.
    #[inline]
    pub(super) fn text(&self, field: Field) -> Option<&'e str> {
        if let Item::Text(text) = self.get(field)? {
            Some(text)
        } else {
            None
        }
    }

    /// Returns the names and values of the `wanted` headers that the request has.
    pub(super) fn headers(
        &self,
        wanted: &[HeaderName],
    ) -> impl Iterator<Item = (&'e str, &'e str)> {
        self.details
            .headers
            .iter()
            .filter(move |(name, _)| wanted.contains(name))
            .map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

/// Returns the duration in milliseconds, with a precision of microseconds.
pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}
