//! A policy as the chain of a route runs it. This wrapper does what all policy types have in
//! common: it names the policy, counts its decisions, and applies shadow mode, in which a refusal
//! is counted but the request passes (docs/design/policies.md#policy-types).
//!
//! Every result of a policy passes through `conclude`. A refusal with its own response is
//! `Verdict::Deny`, so that the chain can tell it from an answer. The catalog reads the field
//! `shadow`, adds it to the schema, and adds the policy's path to errors.
//!
//! In shadow mode, the wrapper removes the declared identity headers and the policy's caller from a
//! refused request. It also clears what the declaration requires, so no check takes the policy for
//! a protection.
//!
//! A type reads `BuildContext::is_shadow` only for what the chain can't see: the refusal of a
//! response or of a streamed body, and work that would delay the client. A type that stops an
//! exchange after its verdict must also count that itself.

use std::sync::Arc;

use gateway_core::{
    message::{oauth::ProviderOutage, preflight, reason::Reason, refusal::Refusal},
    support::DIAGNOSTIC,
};
use model::{Name, Owner, Visibility, owner::team_prefix};

use crate::{
    BuildContext, CONSUMER_HEADER, Declaration, Dependence, Exchange, Policy, Shadow, Stage,
    StreamVerdict, Verdict,
    caller::Caller,
    catalog::Registration,
    notes::{PersonalChanges, RefusalCause},
    request::{exchange::Counting, snapshot::Snapshot},
    stats::PolicyStats,
};

/// A [`Policy`] with its name, its counters and its shadow mode.
#[derive(Debug)]
pub struct CompiledPolicy {
    name: Name,
    inner: Arc<dyn Policy>,
    declaration: Declaration,
    stats: Arc<PolicyStats>,
    is_shadow: bool,
    /// False for a type that never refuses.
    is_counted: bool,
    /// True for a type that checks callers, whose refusals are also counted by reason.
    counts_reasons: bool,
    /// True if the declaration does not tell caches how the policy changes a request. The chain
    /// then compares the request with a [`Snapshot`] from before the policy.
    needs_snapshot: bool,
    /// The visibility of the policy's owner.
    visibility: Visibility,
    /// True for a type that decides what a caller may do.
    authorizes: bool,
}

impl CompiledPolicy {
    /// `policy_type` is `None` for the stand-in of a closed policy.
    pub(super) fn new(
        inner: Arc<dyn Policy>,
        policy_type: Option<&Registration>,
        context: BuildContext<'_>,
    ) -> Self {
        let mut declaration = inner.declare();
        if context.is_shadow {
            // A policy that refuses nothing protects nothing.
            declaration.requires_credential = false;
            declaration.delegates_authentication = false;
            declaration.body_bytes_max = None;
        }

        // A cache reads the declared dependence only of the policies after it.
        let is_before_cache =
            policy_type.is_some_and(|policy_type| policy_type.stage < Stage::Cache);
        let has_unseen_dependence = is_before_cache && declaration.dependence != Dependence::None;
        Self {
            name: context.name.clone(),
            inner,
            needs_snapshot: !declaration.is_complete || has_unseen_dependence,
            declaration,
            stats: context.stats.clone(),
            is_shadow: context.is_shadow,
            is_counted: policy_type.is_some_and(|policy_type| policy_type.shadow != Shadow::Absent),
            counts_reasons: policy_type.is_some_and(|policy_type| {
                matches!(policy_type.stage, Stage::Authenticate | Stage::Authorize)
            }),
            visibility: context.owner().visibility(),
            authorizes: policy_type
                .is_some_and(|policy_type| policy_type.stage == Stage::Authorize),
        }
    }

    /// Returns the name of the policy in the config.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Returns the policy itself. Its decisions are neither counted nor subject to shadow mode
    /// until they pass through [`conclude`](Self::conclude).
    pub fn inner(&self) -> &dyn Policy {
        &*self.inner
    }

    /// Returns what the policy declares. In shadow mode, it requires nothing of a request.
    pub fn declaration(&self) -> &Declaration {
        &self.declaration
    }

    /// Returns the counters. They are shared with earlier versions and with variants for groups.
    pub fn stats(&self) -> &Arc<PolicyStats> {
        &self.stats
    }

    /// False for a type that never refuses, whose decisions are not counted.
    pub fn is_counted(&self) -> bool {
        self.is_counted
    }

    /// Returns the [outage](Policy::provider_outage) of the policy's identity provider. In shadow
    /// mode, it fails no request.
    pub fn provider_outage(&self) -> Option<ProviderOutage> {
        let outage = self.inner.provider_outage()?;
        Some(ProviderOutage {
            fails_requests: outage.fails_requests && !self.is_shadow,
            ..outage
        })
    }

    /// Limits the exchange to the consumers of this policy's owner, before the policy runs.
    ///
    /// A team can create any consumer, so its consumers must not satisfy the authorization policies
    /// of the platform. If such a consumer was hidden, returns the caller to restore afterwards.
    #[inline]
    #[must_use]
    pub fn enter<'e>(&self, exchange: &mut Exchange<'e>) -> Option<Box<Caller<'e>>> {
        // The exchange can outlive the policy, so the team's name is borrowed from the route. On
        // another owner's route, the name is empty, and the policy finds nobody.
        let route: &'e Name = exchange.route;
        exchange.directory.owner = match self.visibility.team() {
            None => Owner::Platform,
            Some(team) => {
                let prefix = team_prefix(route.as_str()).filter(|prefix| *prefix == team.as_str());
                Owner::Team(prefix.unwrap_or_default())
            }
        };

        if self.authorizes && self.visibility.is_all() {
            return exchange.directory.hide_foreign(&mut exchange.caller);
        }
        None
    }

    /// Copies a request before the policy gets it, unless the declaration says all that caches
    /// need.
    #[inline]
    pub fn snapshot(&self, exchange: &Exchange<'_>) -> Option<Box<Snapshot>> {
        self.needs_snapshot
            .then(|| Box::new(Snapshot::take(exchange)))
    }

    /// Lets this policy decide in place of the running one, as `any-of` does with its members. This
    /// policy's counters get the decision, and the running policy's shadow mode applies to it.
    ///
    /// # Errors
    /// The policy refuses the request.
    pub fn delegate(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        exchange.counting = Counting::Delegate(self.name.clone(), self.stats.clone());
        self.inner.request(exchange)
    }

    /// [Judges an open stream](Policy::judge_stream) again. In shadow mode, the policy ends none.
    /// `is_new` is true if no version of the policy has accepted the stream.
    pub fn judge_stream(&self, exchange: &mut Exchange<'_>, is_new: bool) -> StreamVerdict {
        let hidden_caller = self.enter(exchange);
        let verdict = self.inner.judge_stream(exchange);
        if let Some(caller) = hidden_caller {
            exchange.caller = Some(*caller);
        }

        match verdict {
            StreamVerdict::Unknown if exchange.is_identified_by(&self.name) => {
                StreamVerdict::Accepted
            }
            StreamVerdict::Unknown if is_new && self.declaration.requires_caller() => {
                StreamVerdict::Refused
            }
            StreamVerdict::Refused if self.is_shadow => StreamVerdict::Unknown,
            verdict => verdict,
        }
    }

    /// True if the policy needs the request headers of a stream to let it stay open.
    pub fn requires_stream_headers(&self) -> bool {
        self.declaration.judges_streams_by_headers && !self.is_shadow
    }

    /// Counts a result of [`Policy::request`], or of a closure that continues it, and applies
    /// shadow mode. A verdict that waits is returned unchanged.
    ///
    /// # Errors
    /// The refusal in `decision`, unless shadow mode lets the request pass.
    pub fn conclude(
        &self,
        decision: Result<Verdict, Refusal>,
        exchange: &mut Exchange<'_>,
    ) -> Result<Verdict, Refusal> {
        let refusal_reason = match &decision {
            Ok(Verdict::Wait(_) | Verdict::ReadBody(_) | Verdict::ReadBodyThen(..)) => {
                return decision;
            }
            Ok(Verdict::Pass | Verdict::Respond(_)) => None,
            Ok(Verdict::Deny(reason, _)) | Err(Refusal { reason, .. }) => Some(*reason),
        };

        let counting = std::mem::take(&mut exchange.counting);
        let (decider, stats) = match &counting {
            Counting::Own if self.is_counted => (&self.name, &self.stats),
            Counting::Delegate(name, stats) => (name, stats),
            Counting::Own | Counting::Exempt => return decision,
        };

        let Some(reason) = refusal_reason else {
            stats.admit();
            return decision;
        };
        // A preflight must not pass, because its route may not be meant for OPTIONS.
        let must_answer = self.declaration.answers_preflights
            && preflight::requested_method(exchange.method, exchange.headers).is_some();
        let is_shadow = self.is_shadow && !must_answer;
        stats.refuse(is_shadow);
        if self.counts_reasons {
            stats.count_reason(reason);
        }

        if is_shadow {
            self.pass_refused(exchange, decider, reason, decision.as_ref().err());
            return Ok(Verdict::Pass);
        }
        if self.declaration.refunds_earlier_limits {
            exchange.hooks.refund(exchange.rates);
        }
        decision
    }

    /// Prepares a request that passes only because of shadow mode. The target and later policies
    /// must learn no identity from a policy that has refused it.
    fn pass_refused(
        &self,
        exchange: &mut Exchange<'_>,
        decider: &Name,
        reason: Reason,
        refusal: Option<&Refusal>,
    ) {
        let policy = &self.name;
        let reason = reason.as_str();
        let detail = refusal.map(|refusal| &*refusal.detail);
        tracing::debug!(target: DIAGNOSTIC, %policy, reason, detail, "a request would be refused");

        exchange.hooks.notes.remove::<RefusalCause>();
        exchange.remove_headers(&self.declaration.identity_headers);

        let removed_caller = exchange
            .caller
            .take_if(|caller| caller.found_by.as_deref() == Some(decider.as_str()));
        if removed_caller.is_some() {
            exchange.headers.remove(CONSUMER_HEADER);
            // The policy may have removed the credential, but the request is not anonymous.
            let changes: &mut PersonalChanges = exchange.hooks.notes.get_or_insert_default();
            changes.is_identified = true;
        }
    }
}
