//! Requests that bypass the cache: writes, and reads whose responses are never stored.

use std::sync::Arc;

use cache_engine::{
    Unstorable,
    status::{CACHE_STATUS, CacheStatus, Forwarded},
    tags,
};
use http::{Method, Response, header};
use model::Visibility;
use policy::{
    Exchange, ResponseBody, ResponseFacts, ResponseHook, Verdict,
    message::{grpc::Call, header_map::AppendLine},
};
use smallvec::SmallVec;

use super::Cache;
use crate::{
    key,
    node::{NodeCache, outcome::CacheOutcome},
    purges::{Mark, PurgeKind, address::PageAddress},
};

impl Cache {
    /// Forwards a request whose method is neither GET nor HEAD.
    pub(super) fn bypass_method(self: &Arc<Self>, exchange: &mut Exchange<'_>) -> Verdict {
        // Safe methods invalidate nothing (RFC 9110, section 9.2.1), and gRPC is never cached.
        let is_grpc = Call::from_request(exchange.method, exchange.headers).is_some();
        let is_safe = matches!(*exchange.method, Method::OPTIONS | Method::TRACE);
        if !is_safe && !is_grpc {
            exchange.hooks.on_response(Invalidate {
                cache: self.node.clone(),
                visibility: exchange.directory.owner_of(exchange.route).visibility(),
                host: exchange.host.into(),
                path: exchange.path.into(),
            });
        }

        let status = CacheStatus::Forwarded {
            why: Forwarded::Method,
            status: None,
            stored: None,
        };
        self.bypass(exchange, status)
    }

    /// Forwards a GET or HEAD request, and records the reason for `gwctl cache explain`.
    pub(super) fn bypass_read(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        reason: Unstorable,
    ) -> Verdict {
        if let Some(key) = key::key(exchange, self.effect(exchange).version, &[]) {
            // Other requests for this URL may be cacheable.
            let is_for_all = false;
            let now = exchange.now.truncate_to_millis();
            self.node.record_unstorable(&key, reason, is_for_all, now);
        }

        let status = CacheStatus::Forwarded {
            why: Forwarded::Bypass,
            status: None,
            stored: Some(Err(reason)),
        };
        self.bypass(exchange, status)
    }

    fn bypass(self: &Arc<Self>, exchange: &mut Exchange<'_>, status: CacheStatus) -> Verdict {
        self.count(exchange, CacheOutcome::Bypass, 0);
        exchange.hooks.on_response(FinishBypass {
            policy: self.clone(),
            status,
        });
        Verdict::Pass
    }
}

/// Removes the stored responses for a URL after a successful change, and those for the URLs that
/// the response names (RFC 9111, section 4.4).
#[derive(Debug)]
struct Invalidate {
    cache: Arc<NodeCache>,
    /// The visibility of the route's owner. A team's targets and steps can name any URL, so only
    /// its own responses are removed.
    visibility: Visibility,
    host: Box<str>,
    path: Box<str>,
}

impl ResponseHook for Invalidate {
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, facts: &ResponseFacts<'_>) {
        let status = response.status();
        let has_succeeded = status.is_success() || status.is_redirection();
        if !has_succeeded || facts.problem.is_some() {
            return;
        }

        let mut marks = SmallVec::<Mark, 3>::new();
        marks.push(Mark::url(&self.host, &self.path));
        for name in [header::LOCATION, header::CONTENT_LOCATION] {
            if let Some(value) = response.headers().get(name)
                && let Ok(reference) = str::from_utf8(value.as_bytes())
                && let Some(address) =
                    PageAddress::from_reference(reference, &self.host, &self.path)
            {
                marks.extend(address.page());
            }
        }

        for mark in marks {
            let mark = mark.within(self.visibility.owner());
            self.cache.purges.add(mark, PurgeKind::Hard);
            // If the queue is full, the other nodes keep the page until it expires.
            if let Some(announcements) = self.cache.changed_pages.get() {
                let _ = announcements.try_send(mark);
            }
        }
    }
}

/// Hides the tags of a response, and tells the client that the cache does not handle its request.
#[derive(Debug)]
struct FinishBypass {
    policy: Arc<Cache>,
    status: CacheStatus,
}

impl ResponseHook for FinishBypass {
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, _: &ResponseFacts<'_>) {
        tags::remove(response.headers_mut(), &self.policy.settings.tags);
        if self.policy.settings.has_status_header {
            response
                .headers_mut()
                .append_line(CACHE_STATUS, self.status.to_value());
        }
    }
}
