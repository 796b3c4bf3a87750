//! Sends the audit log to a sink, on the leader (docs/design/statistics.md#audit-positions).
//!
//! Records wait in the replicated history and not in this node's memory, so that the next leader
//! can send them. They are sent in order, one batch at a time.

use std::sync::Arc;

use base::clock::Timestamp;
use gateway_core::observe::queue::{Chunk, Content};
use gateway_routes::sinks::CompiledSink;
use model::event::Event;

use super::{
    sender::{BATCH_BYTES, Sender, record_answer},
    transport,
};
use crate::settings::AuditLog;

/// If more records wait, the oldest move to the sink's spool, before the history drops them.
const WAITING_MAX: usize = 5_000;

/// Sends records until the gateway ends.
pub(super) async fn keep_sending(sender: &Sender) {
    let services = &sender.services;
    let mut failures = 0_u32;
    let mut logs = services.settings.audit_log.clone();
    loop {
        let log = logs.borrow_and_update().clone();
        let sink = sender.sink();
        let waiting = undelivered(sender, &sink, &log);
        let Some(oldest) = waiting.first() else {
            sink.queue.set_oldest_audit_record(None);
            tokio::select! {
                Ok(()) = logs.changed() => {}
                () = sender.ending.cancelled() => return,
            }
            continue;
        };

        let (batch, last_number) = encode(&sink, &services.settings.name, waiting);
        let batch = [batch];
        let answer = transport::send(services, &sink, &batch).await;
        let Some(retry_after) = record_answer(&sink, &batch, answer) else {
            failures = 0;
            set_delivered(sender, &sink, last_number);
            continue;
        };

        sink.queue
            .set_oldest_audit_record(Some(Timestamp::from_millis(oldest.at_ms)));
        if sender.ending.is_cancelled() {
            return;
        }
        spool_surplus(sender, &sink, waiting).await;
        sender.back_off(failures, retry_after).await;
        failures = failures.saturating_add(1);
    }
}

/// Returns the records that the sink still needs. If the history has dropped the next ones, counts
/// them as lost.
fn undelivered<'l>(sender: &Sender, sink: &CompiledSink, log: &'l AuditLog) -> &'l [Arc<Event>] {
    let Some(replicated) = log.delivered.get(&sink.name) else {
        return &[];
    };
    let delivered_here = &sender.services.settings.audit_delivered;
    let local = delivered_here.borrow().get(&sink.name).copied();
    // This node may have delivered more than the cluster has recorded so far.
    let delivered = local.unwrap_or(0).max(*replicated);
    let start = log
        .records
        .partition_point(|event| event.number <= delivered);
    let waiting = &log.records[start..];

    if let Some(next) = waiting.first()
        && next.number - 1 > delivered
    {
        let last = next.number - 1;
        tracing::error!(
            sink = %sink.name,
            first = delivered + 1,
            last,
            "a sink never gets these audit records, because the cluster does not keep them any \
             longer"
        );
        sink.queue.count_dropped(last - delivered);
        set_delivered(sender, sink, last);
    }
    waiting
}

/// Encodes the first of these records, up to a gap or to the size of a batch. Also returns the
/// number of the last one. `events` must not be empty.
fn encode(sink: &CompiledSink, node: &str, events: &[Arc<Event>]) -> (Chunk, u64) {
    let first = &events[0];
    let mut bytes = Vec::new();
    let mut count = 0;
    for event in events {
        if event.number != first.number + count || bytes.len() >= BATCH_BYTES {
            break;
        }
        sink.rules.write_event(node, event, &mut bytes);
        count += 1;
    }

    let chunk = Chunk::without_budget(
        Content::for_lines(sink.rules.kind),
        count,
        Timestamp::from_millis(first.at_ms),
        bytes,
    );
    (chunk, first.number + count - 1)
}

/// Moves the oldest records to the spool while too many wait. From then on, only this node has
/// them.
async fn spool_surplus(sender: &Sender, sink: &CompiledSink, waiting: &[Arc<Event>]) {
    let Some(disk) = &sender.disk else { return };
    if sink.spool_bytes == 0 {
        return;
    }

    let mut surplus = &waiting[..waiting.len().saturating_sub(WAITING_MAX)];
    while !surplus.is_empty() {
        let (chunk, last_number) = encode(sink, &sender.services.settings.name, surplus);
        let not_stored = disk.store(sink, [chunk].into()).await;
        if !not_stored.is_empty() {
            return;
        }
        set_delivered(sender, sink, last_number);
        surplus = &surplus[surplus.partition_point(|event| event.number <= last_number)..];
        // Stop at a gap in the numbers. The next call of `undelivered` counts its records as lost.
        if surplus
            .first()
            .is_some_and(|next| next.number != last_number + 1)
        {
            return;
        }
    }
}

fn set_delivered(sender: &Sender, sink: &CompiledSink, number: u64) {
    sender
        .services
        .settings
        .audit_delivered
        .send_modify(|delivered| {
            delivered.insert(sink.name.clone(), number);
        });
}
