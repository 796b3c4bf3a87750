//! Notifies webhooks of problems and reverted changes, once for the cluster and without Raft.
//!
//! The reachable node with the lowest id is the sender. `tracker` finds the due notifications,
//! `ledger` is the shared record of deliveries, and `message` is the format. This file does the
//! I/O.
//!
//! A webhook is a kind of *sink* in the config, and its *receiver* is the server that it posts to.
//!
//! The most urgent problems are the loss of nodes and of the quorum. Raft can then neither choose a
//! sender nor store deliveries, so notifications don't use it. Every 10 s, each node asks the
//! members with lower ids whether they can send, and is the sender if none can.
//!
//! Both sides of a partition send, and backups lack the deliveries.
//!
//! Why not gossip alone: it would choose a node that drains or lacks the webhook, and several nodes
//! if UDP is blocked.

mod ledger;
mod message;
mod tracker;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use base::clock::Timestamp;
use futures::future::join_all;
use gateway_proxy::{Gateway, WEBHOOK_TIMEOUT, Webhook, WebhookFailure};
use journal::DataDir;
use model::{Name, NodeId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{task::JoinSet, time::Instant};

use self::{
    ledger::{Ledger, Record},
    message::Notification,
    tracker::{Observation, Subscriber, Tracker},
};
use crate::{
    background::sleep_to_tick,
    cluster::{
        handle::{self, ClusterHandle},
        queries::{PeerQuery, Responders},
        reachability::SILENCE_MAX,
    },
    doctor::{self, Doctor},
    node::Node,
    os::stored_file::StoredFile,
};

/// Keeps the ledger through a restart of all nodes.
const FILE: StoredFile = StoredFile("notifications");
/// The time between two rounds.
const INTERVAL: Duration = Duration::from_secs(10);
/// How often a node without webhooks checks whether it has one now.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often a changed ledger is stored.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for another node to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// If a webhook does not respond to this node, this many other nodes try the request.
const RELAYS_MAX: usize = 2;
/// How many members are asked at once whether they can send. Usually the first one can.
const ASKED_AT_ONCE: usize = 3;
/// The maximum delay that a receiver's `Retry-After` can cause.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(900);
/// The maximum age of a revert that is reported.
const REVERT_AGE_MAX_MS: u64 = 3_600_000;

/// The state that the sender's task shares with the responders and the doctor.
pub(crate) struct Notifier {
    ledger: Mutex<Ledger>,
    doctor: Arc<Doctor>,
}

impl Notifier {
    pub(crate) fn new(doctor: Arc<Doctor>, data: &DataDir) -> Self {
        Self {
            ledger: Mutex::new(FILE.load_json(data)),
            doctor,
        }
    }

    /// Exchanges the ledger with all nodes.
    async fn share(&self, cluster: &ClusterHandle) {
        let query = ShareLedger(self.ledger.lock().clone());
        let received = cluster.ask_within(&query, ANSWER_TIMEOUT).await;
        for ledger in received.answers.into_values() {
            self.ledger.lock().merge(ledger);
        }
    }
}

/// Asks whether a node is able to be the sender.
#[derive(Serialize, Deserialize)]
struct CanSend;

impl PeerQuery for CanSend {
    const NAME: &'static str = "can_notify";
    type Answer = bool;
}

/// Sends this node's ledger to another node, which answers with the merged ledger.
#[derive(Serialize, Deserialize)]
struct ShareLedger(Ledger);

impl PeerQuery for ShareLedger {
    const NAME: &'static str = "notified";
    type Answer = Ledger;
}

/// Asks a node to make a request to a webhook.
#[derive(Serialize, Deserialize)]
struct Relay {
    sink: Name,
    body: String,
}

impl PeerQuery for Relay {
    const NAME: &'static str = "notify";
    type Answer = Result<(), WebhookFailure>;
}

/// Adds the responders for the queries in this file.
pub(crate) fn add_responders(
    responders: &mut Responders,
    notifier: &Arc<Notifier>,
    node: &Arc<Node>,
) {
    responders.add(node, can_send);
    responders.add(&(notifier.clone(), node.clone()), merge_ledger);
    responders.add(node, relay);
}

async fn can_send(node: Arc<Node>, _: CanSend) -> Result<bool, String> {
    let has_webhooks = node
        .with_gateway(Gateway::webhooks)
        .is_ok_and(|webhooks| !webhooks.is_empty());
    let is_active = node
        .cluster
        .get()
        .is_some_and(|cluster| !cluster.draining.is_cancelled());
    Ok(has_webhooks && is_active)
}

async fn merge_ledger(
    (notifier, node): (Arc<Notifier>, Arc<Node>),
    query: ShareLedger,
) -> Result<Ledger, String> {
    let subscribers: Vec<Subscriber> = node
        .with_gateway(Gateway::webhooks)?
        .iter()
        .map(subscriber)
        .collect();

    let mut ledger = notifier.ledger.lock();
    ledger.merge(query.0);
    ledger.prune(
        |sink| subscribers.iter().any(|subscriber| subscriber.id == sink),
        Timestamp::now().as_millis(),
    );
    Ok(ledger.clone())
}

async fn relay(node: Arc<Node>, query: Relay) -> Result<Result<(), WebhookFailure>, String> {
    Ok(post(&node, &query).await)
}

/// Describes a webhook for the tracker.
fn subscriber(webhook: &Webhook) -> Subscriber {
    let name = &webhook.name;
    let created = webhook.created;
    Subscriber {
        id: format!("{name}@{created}"),
        created,
        ignore: webhook.spec.ignore.clone(),
    }
}

/// Runs a round every 10 s while the served config has a webhook.
pub(crate) async fn run(notifier: Arc<Notifier>, node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    let mut sender = Sender {
        notifier,
        node: node.clone(),
        tracker: Tracker::default(),
        in_flight: BTreeSet::new(),
        deliveries: JoinSet::new(),
    };
    loop {
        let started_at = Instant::now();
        let webhooks = node.with_gateway(Gateway::webhooks).unwrap_or_default();
        let mut has_run_round = false;
        if !webhooks.is_empty() && !cluster.consensus.was_removed_itself() {
            let round = Box::pin(sender.run_round(&cluster, &webhooks));
            has_run_round = cluster.draining.run_until_cancelled(round).await.is_some();
        }

        if has_run_round {
            tokio::time::sleep_until(started_at + INTERVAL).await;
        } else {
            // There is no webhook, or this node is leaving.
            sender.tracker = Tracker::default();
            sender.notifier.doctor.webhooks.clear();
            sleep_to_tick(IDLE_INTERVAL).await;
        }
    }
}

/// Stores the ledger after each change. This is its own task, so a hanging disk delays no delivery.
pub(crate) async fn keep_stored(notifier: Arc<Notifier>, node: Arc<Node>) {
    let mut written = Ledger::default();
    loop {
        sleep_to_tick(STORE_INTERVAL).await;
        let ledger = notifier.ledger.lock().clone();
        let is_stored = FILE.update_json(&node.data, ledger, &mut written).await;
        if !is_stored {
            // Back off while the disk fails.
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// The state of the task that sends notifications.
struct Sender {
    notifier: Arc<Notifier>,
    node: Arc<Node>,
    tracker: Tracker,
    /// The sinks with a delivery in flight.
    in_flight: BTreeSet<Name>,
    /// Each delivery is a task, so that a slow receiver delays no other. It returns the name of its
    /// sink.
    deliveries: JoinSet<Name>,
}

impl Sender {
    /// Collects the problems of the cluster, and starts to deliver the notifications that are due.
    async fn run_round(&mut self, cluster: &Arc<ClusterHandle>, webhooks: &[Webhook]) {
        if !is_sender(cluster).await {
            self.tracker.stand_by();
            self.notifier.doctor.webhooks.clear();
            return;
        }

        let (mut observation, ()) =
            tokio::join!(observe(&self.node, cluster), self.notifier.share(cluster));
        for webhook in webhooks {
            observation
                .problems
                .retain(|problem| !message::is_about_receiver(problem, &webhook.spec.upstream));
        }

        // Collect finished deliveries before reading the ledger. In the other order, a delivery
        // could finish in between, and its notifications would be sent twice.
        while let Some(Ok(sink)) = self.deliveries.try_join_next() {
            self.in_flight.remove(&sink);
        }
        let subscribers: Vec<Subscriber> = webhooks.iter().map(subscriber).collect();
        let due = {
            let ledger = self.notifier.ledger.lock();
            self.tracker.advance(&observation, &subscribers, &ledger)
        };

        let mut waiting = BTreeSet::new();
        for (webhook, records) in webhooks.iter().zip(due) {
            if records.is_empty() {
                continue;
            }
            waiting.insert(&webhook.name);
            if !self.in_flight.contains(&webhook.name) {
                self.start_delivery(cluster, webhook, records);
            }
        }

        // A failed delivery is no longer a problem once nothing waits for that sink.
        self.notifier
            .doctor
            .webhooks
            .retain(|sink| waiting.contains(sink));
    }

    fn start_delivery(
        &mut self,
        cluster: &Arc<ClusterHandle>,
        webhook: &Webhook,
        records: Vec<Record>,
    ) {
        self.in_flight.insert(webhook.name.clone());

        let notifications: Vec<&Notification> =
            records.iter().map(|record| &record.notification).collect();
        let body = message::body(
            webhook.spec.format,
            &cluster.identity.cluster_id,
            &self.node.settings.name,
            &notifications,
        );
        let delivery = deliver(
            self.notifier.clone(),
            self.node.clone(),
            cluster.clone(),
            webhook.clone(),
            body,
            records,
        );
        self.deliveries.spawn(Box::pin(delivery));
    }
}

/// True if no member with a lower id can send. A member that is too slow to answer stays the sender
/// while its gossip arrives.
async fn is_sender(cluster: &ClusterHandle) -> bool {
    let me = cluster.identity.node_id;
    let others = handle::others(&cluster.consensus.cluster().borrow(), me);
    let can_send = |id: NodeId| async move {
        cluster
            .ask_one(id, &CanSend, ANSWER_TIMEOUT)
            .await
            .unwrap_or_else(|_| has_recent_gossip(cluster, id))
    };
    let lower_ids: Vec<NodeId> = others.into_iter().filter(|id| *id < me).collect();
    for ids in lower_ids.chunks(ASKED_AT_ONCE) {
        let answers = join_all(ids.iter().copied().map(can_send)).await;
        if answers.contains(&true) {
            return false;
        }
    }
    true
}

/// True if gossip from the member has arrived recently.
fn has_recent_gossip(cluster: &ClusterHandle, id: NodeId) -> bool {
    let peers = cluster.gossip.peers();
    let contact = peers
        .iter()
        .find(|peer| peer.node_id == id)
        .and_then(|peer| peer.last_contact);
    contact.is_some_and(|heard_at| heard_at.elapsed() <= SILENCE_MAX)
}

/// Collects the input of a round: the cluster's problems, members and recent reverts.
async fn observe(node: &Node, cluster: &ClusterHandle) -> Observation {
    let mut report = doctor::report(node, cluster, &model::Visibility::ALL).await;
    for problem in &mut report.problems {
        message::name_finders(problem, report.nodes.len(), |id| cluster.name_of(id));
    }

    let now_ms = Timestamp::now().as_millis();
    let history = cluster.consensus.past().history;
    let recent = history
        .events()
        .take_while(|event| now_ms.saturating_sub(event.at_ms) < REVERT_AGE_MAX_MS);
    let reverts = recent
        .filter_map(|event| Some((event.revision?, Notification::reverted(event)?)))
        .collect();

    let members = cluster
        .consensus
        .cluster()
        .borrow()
        .nodes
        .keys()
        .copied()
        .collect();
    Observation {
        problems: report.problems,
        answered: report.nodes,
        members,
        reverts,
        now_ms,
    }
}

/// Posts `body`, and on success adds `records` to the ledger of all nodes. Waits for any
/// `Retry-After` of the receiver, and then returns the name of the sink.
async fn deliver(
    notifier: Arc<Notifier>,
    node: Arc<Node>,
    cluster: Arc<ClusterHandle>,
    webhook: Webhook,
    body: String,
    records: Vec<Record>,
) -> Name {
    let request = Relay {
        sink: webhook.name.clone(),
        body,
    };
    let statuses = &notifier.doctor.webhooks;
    let backoff = match post_or_relay(&node, &cluster, &request).await {
        Ok(()) => {
            let sink_id = subscriber(&webhook).id;
            notifier.ledger.lock().add(&sink_id, records);
            notifier.share(&cluster).await;
            statuses.record(&webhook.name, Ok(()));
            Duration::ZERO
        }
        Err(failure) => {
            tracing::warn!(
                sink = %webhook.name,
                reason = %failure.reason,
                "notifications were not delivered, and are sent again"
            );
            statuses.record(&webhook.name, Err(failure.reason));
            failure.retry_after.unwrap_or_default()
        }
    };

    tokio::time::sleep(backoff.min(RETRY_AFTER_MAX)).await;
    webhook.name
}

/// Sends a test notification in the same way as a real one.
///
/// # Errors
/// The reason, if the receiver has not answered with 2xx.
pub(crate) async fn send_test(
    node: &Node,
    cluster: &ClusterHandle,
    webhook: &Webhook,
) -> Result<(), String> {
    let body = message::body(
        webhook.spec.format,
        &cluster.identity.cluster_id,
        &node.settings.name,
        &[&Notification::test(&webhook.name)],
    );
    let request = Relay {
        sink: webhook.name.clone(),
        body,
    };
    Box::pin(post_or_relay(node, cluster, &request))
        .await
        .map_err(|failure| failure.reason)
}

/// Posts to a webhook from this node.
async fn post(node: &Node, request: &Relay) -> Result<(), WebhookFailure> {
    let posting = node.with_gateway(|gateway| {
        gateway.post_to_webhook(request.sink.clone(), request.body.clone())
    });
    posting.map_err(WebhookFailure::unanswered)?.await
}

/// Makes the request from this node, and then from others until one gets a response.
async fn post_or_relay(
    node: &Node,
    cluster: &ClusterHandle,
    request: &Relay,
) -> Result<(), WebhookFailure> {
    // A failure has `retry_after` only if the receiver has responded.
    let local_failure = match post(node, request).await {
        Err(failure) if failure.retry_after.is_none() => failure,
        answered => return answered,
    };

    let mut relays = handle::others(
        &cluster.consensus.cluster().borrow(),
        cluster.identity.node_id,
    );
    // Try the nodes that are known to be alive first.
    relays.sort_by_cached_key(|id| !has_recent_gossip(cluster, *id));
    for id in relays.into_iter().take(RELAYS_MAX) {
        let asking = Box::pin(cluster.ask_one(id, request, WEBHOOK_TIMEOUT + ANSWER_TIMEOUT));
        let Some(Ok(relayed)) = cluster.draining.run_until_cancelled(asking).await else {
            // This node is draining, or the relay has not answered.
            continue;
        };
        match relayed {
            Ok(()) => return Ok(()),
            Err(failure) if failure.retry_after.is_some() => {
                let reason = format!(
                    "{}; from node {}, {}",
                    local_failure.reason,
                    cluster.name_of(id),
                    failure.reason
                );
                return Err(WebhookFailure { reason, ..failure });
            }
            // The receiver has not responded to this relay either.
            Err(_) => {}
        }
    }
    Err(local_failure)
}
