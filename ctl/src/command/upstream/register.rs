//! `gwctl upstream register` and `deregister`.
//!
//! A target registers itself with a lease, which expires unless it is renewed. Both commands use
//! only the operations that a token with the registrar role may call.

use std::time::Duration;

use base::command_line::shell_quote;
use clap::Args;
use model::{
    Name,
    api::{
        CommonParameters, DeregisterResult, DeregisterTarget, NoBody, RegisterTarget, Registration,
    },
    duration,
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::drain::POLL_INTERVAL;
use crate::{
    client::{Call, Client},
    error::{AUTH, CommandError, NOT_FOUND, TIMEOUT, UNAVAILABLE},
    global::Global,
    output,
    text::sanitize,
};

pub(super) const REGISTER_EXAMPLES: &str = "\
Examples:
  gwctl upstream register jobs 10.0.5.7:8080
  gwctl upstream register jobs 10.0.5.7:8080 --ttl 10s";
pub(super) const DEREGISTER_EXAMPLES: &str = "\
Examples:
  gwctl upstream deregister jobs 10.0.5.7:8080 --timeout 5m";

/// The shortest time limit for a renewal.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The longest time limit for a request. After it, the next node is tried.
const ATTEMPT_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The longest backoff after a failed renewal.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The lease is renewed this many times per TTL.
const RENEWALS_PER_TTL: u32 = 3;
/// After a failure, a renewal is tried this many times per TTL.
const RETRIES_PER_TTL: u32 = 10;

/// A target that registers itself.
#[derive(Debug, Args)]
pub(crate) struct LeasedTarget {
    /// Name of the upstream.
    upstream: Name,
    /// `IP:PORT` in one of the upstream's `registered` networks.
    target: String,
    /// Reason, which is kept in the audit log.
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
}

/// The arguments of `register`.
#[derive(Debug, Args)]
pub(crate) struct Register {
    #[command(flatten)]
    leased: LeasedTarget,
    /// The lease expires after this time without a renewal, from 2s to 1h. gwctl renews after a
    /// third of it.
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = duration::parse)]
    ttl: Duration,
}

/// The signals that end `register`.
struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    fn listen() -> Result<Self, CommandError> {
        let listen = |kind: SignalKind| {
            signal(kind)
                .map_err(|error| CommandError::refused(format!("can't handle signals: {error}")))
        };
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next SIGTERM or SIGINT.
    async fn requested(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

impl Register {
    /// Keeps the target registered until a signal arrives. A second signal ends the wait for
    /// requests.
    pub(super) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let mut stop = StopSignals::listen()?;
        let attempt_timeout =
            (self.ttl / RENEWALS_PER_TTL).clamp(ATTEMPT_TIMEOUT_MIN, ATTEMPT_TIMEOUT_MAX);
        let client = global
            .client()?
            .without_status()
            .with_timeout(attempt_timeout);
        Box::pin(self.renew_until(&client, &mut stop)).await?;

        let client = client.with_timeout(ATTEMPT_TIMEOUT_MAX);
        tokio::select! {
            result = Box::pin(self.leased.wait_until_idle(global, &client, None)) => result,
            () = stop.requested() => {
                Err(CommandError::unknown("interrupted while the target may still have requests"))
            }
        }
    }

    /// Renews the lease until a signal arrives.
    ///
    /// A renewal in flight is not cancelled, because it could then arrive after the deregistration.
    /// Fails at the signal if no request has reached a node, because there is nothing to
    /// deregister.
    async fn renew_until(
        &self,
        client: &Client,
        stop: &mut StopSignals,
    ) -> Result<(), CommandError> {
        let LeasedTarget {
            upstream, target, ..
        } = &self.leased;
        let operation = RegisterTarget {
            name: upstream.clone(),
            address: target.clone(),
        };
        let registration = Registration {
            ttl: Some(self.ttl),
        };
        let call = Call::new(&operation, &registration, &self.leased.parameters());
        let renewal_interval = self.ttl / RENEWALS_PER_TTL;
        let backoff = (self.ttl / RETRIES_PER_TTL).clamp(POLL_INTERVAL, BACKOFF_MAX);

        let mut may_have_arrived = false;
        let mut has_registered = false;
        let mut is_failing = false;
        loop {
            let began = Instant::now();
            let result = client.send(call.clone()).await;
            if !result.as_ref().is_err_and(is_unreachable) {
                may_have_arrived = true;
            }

            let next_attempt = match result {
                Ok(_) => {
                    if is_failing || !has_registered {
                        let note = format!("{target} is registered in upstream {upstream}");
                        output::note(&sanitize(&note));
                    }
                    has_registered = true;
                    is_failing = false;
                    began + renewal_interval
                }
                Err(error) => {
                    // Once registered, also retry refusals. They may come from a mistaken config
                    // change, and the target must be registered again when that is reverted.
                    let is_retryable_refusal = has_registered && error.exit != AUTH;
                    if !is_temporary(&error) && !is_retryable_refusal {
                        return Err(error);
                    }

                    if !is_failing {
                        output::note(&format!("{}\ntrying again", error.to_string().trim_end()));
                    }
                    is_failing = true;
                    client.addresses.rotate();
                    began + backoff
                }
            };

            tokio::select! {
                biased;
                () = stop.requested() => break,
                () = sleep_until(next_attempt) => {}
            }
        }

        if !may_have_arrived {
            let text = format!("{target} was not registered: no node was reached");
            return Err(CommandError::unavailable(text));
        }
        Ok(())
    }
}

impl LeasedTarget {
    /// Ends the lease, and waits until the target is idle.
    pub(super) async fn deregister(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?.without_status();
        let result = client.send(self.deregistration(None)).await?;
        Box::pin(self.wait_until_idle(global, &client, Some(result))).await
    }

    /// Waits for at most `--timeout` until no node uses the target. Without the `result` of a
    /// deregistration, it first deregisters the target.
    async fn wait_until_idle(
        &self,
        global: &Global,
        client: &Client,
        mut result: Option<DeregisterResult>,
    ) -> Result<(), CommandError> {
        let mut pending_reasons = result
            .as_ref()
            .map(|result| result.pending.clone())
            .unwrap_or_default();
        let polling = Box::pin(async {
            while result.is_none() || !pending_reasons.is_empty() {
                pending_reasons = match client.send(self.deregistration(result.as_ref())).await {
                    Ok(answer) => {
                        // Only the first response says whether the target was registered.
                        if result.is_none() {
                            result = Some(answer.clone());
                        }
                        answer.pending
                    }
                    Err(error) if is_temporary(&error) => {
                        client.addresses.rotate();
                        vec![error.text]
                    }
                    // The upstream was deleted.
                    Err(error) if error.exit == NOT_FOUND => break,
                    Err(error) => return Err(error),
                };
                if !pending_reasons.is_empty() {
                    sleep(POLL_INTERVAL).await;
                }
            }
            Ok(())
        });

        let waited = timeout(global.timeout, polling).await;
        match waited {
            Ok(outcome) => outcome?,
            Err(_) => {
                let error = self.timeout_error(global.timeout, result.as_ref());
                return Err(error.with_lines(pending_reasons));
            }
        }

        self.print_idle(global, result.unwrap_or_default())
    }

    /// Prints the result of the deregistration, now that nothing is pending any more.
    fn print_idle(
        &self,
        global: &Global,
        mut result: DeregisterResult,
    ) -> Result<(), CommandError> {
        result.pending.clear();
        let state = if result.was_registered {
            "is deregistered"
        } else {
            "was not registered"
        };
        let target = sanitize(&self.target);
        output::print(global.output, &result, |_| {
            format!("{target} {state}, and has no open requests\n")
        })
    }

    fn timeout_error(&self, limit: Duration, result: Option<&DeregisterResult>) -> CommandError {
        let Self {
            upstream, target, ..
        } = self;
        let state = if result.is_some() {
            "is deregistered, but not idle"
        } else {
            "may still be registered"
        };
        let text = format!("{target} {state} after {}", duration::format(limit));
        let target = shell_quote(target);
        let hint =
            format!("to wait longer: gwctl upstream deregister {upstream} {target} --timeout 10m");
        CommandError::unknown(text).hint(hint)
    }

    /// Returns the request that ends the lease. After an `earlier` success, it is a dry run that
    /// only polls the state, so a target that has registered again keeps its new lease.
    fn deregistration(&self, earlier: Option<&DeregisterResult>) -> Call<DeregisterResult> {
        let operation = DeregisterTarget {
            name: self.upstream.clone(),
            address: self.target.clone(),
            dry_run: earlier.is_some().then_some(true),
        };
        Call::new(&operation, &NoBody, &self.parameters())
    }

    fn parameters(&self) -> CommonParameters {
        CommonParameters {
            message: self.message.clone(),
            ..CommonParameters::default()
        }
    }
}

/// True if the request reached no node. The refusal of a node has a code.
fn is_unreachable(error: &CommandError) -> bool {
    error.exit == UNAVAILABLE && error.code.is_empty()
}

/// True if the node is down or has no quorum.
fn is_temporary(error: &CommandError) -> bool {
    matches!(error.exit, UNAVAILABLE | TIMEOUT)
}
