//! Gives the traffic of all nodes to the [`Incidents`] of this node, and turns them into problems.
//! The crate `verdict` has the rules for incidents.

mod describe;
mod outliers;
mod steps;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::DerefMut,
    sync::Arc,
    time::Duration,
};

use base::clock::Timestamp;
use model::{Config, Name, PolicyCatalog, Revision, Visibility, event::Event};
use raft::Past;
use serde::{Deserialize, Serialize};
use traffic::{History, Responses};
pub(crate) use verdict::{Analyses, Incidents, LISTED_S, ROUTES_MAX};
use verdict::{Change, Incident, Moves, Observer, Survey};

pub(super) use self::{describe::add_problems, outliers::find_outliers};
use super::Doctor;
use crate::{
    blame::{self, Sides},
    cluster::{handle::ClusterHandle, queries::PeerQuery},
    node::Node,
    traffic::Traffic,
};

/// Time limit for the nodes to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a node for the recent traffic of at most [`ROUTES_MAX`] routes.
#[derive(Serialize, Deserialize)]
pub(crate) struct RecentTraffic(pub(crate) BTreeSet<String>);

impl PeerQuery for RecentTraffic {
    const NAME: &'static str = "recent_traffic";
    type Answer = BTreeMap<String, Responses>;
}

/// Answers [`RecentTraffic`].
pub(super) async fn respond(
    traffic: Arc<Traffic>,
    query: RecentTraffic,
) -> Result<BTreeMap<String, Responses>, String> {
    let history = traffic.history();
    let routes = query.0.into_iter().take(ROUTES_MAX);
    Ok(routes
        .filter_map(|route| history.series(&route).map(|series| (route, series)))
        .collect())
}

/// The query that nodes of 0.4.0 send in place of an [`AcceptWithin`] for all routes.
#[derive(Serialize, Deserialize)]
pub(super) struct Accept(String);

impl PeerQuery for Accept {
    const NAME: &'static str = "accept_traffic";
    type Answer = bool;
}

/// Tells a node that the present traffic of a route is as it should be. This only closes incidents
/// whose routes are all visible. The answer says whether the node had such an incident.
#[derive(Serialize, Deserialize)]
pub(crate) struct AcceptWithin {
    pub(crate) route: String,
    #[serde(rename = "scope")]
    pub(crate) visibility: Visibility,
}

impl PeerQuery for AcceptWithin {
    const NAME: &'static str = "accept_traffic_within";
    type Answer = bool;
}

/// Answers [`Accept`].
pub(super) async fn accept(
    state: (Arc<Doctor>, Arc<Node>),
    Accept(route): Accept,
) -> Result<bool, String> {
    let visibility = Visibility::ALL;
    accept_within(state, AcceptWithin { route, visibility }).await
}

/// Answers [`AcceptWithin`].
pub(super) async fn accept_within(
    (doctor, node): (Arc<Doctor>, Arc<Node>),
    AcceptWithin { route, visibility }: AcceptWithin,
) -> Result<bool, String> {
    let mut incidents = doctor.incidents.lock();
    let had_incident = incidents.accept(&route, &visibility, Timestamp::now().as_secs());
    if had_incident {
        node.traffic.history().accept(&route);
    }
    Ok(had_incident)
}

/// This node, with the history of its config.
#[derive(Clone)]
struct LocalNode {
    node: Arc<Node>,
    past: Arc<Past>,
}

impl Observer for LocalNode {
    fn config(&self) -> &Config {
        &self.past.config
    }

    fn catalog(&self) -> &dyn PolicyCatalog {
        &self.node.catalog
    }

    fn traffic(&self) -> impl DerefMut<Target = History> {
        self.node.traffic.history()
    }

    fn events(&self) -> impl Iterator<Item = &Event> {
        self.past.history.events().map(|event| &**event)
    }

    fn change(&self, revision: Revision) -> Option<Change> {
        blame::change_of(&self.past, revision)
    }

    fn moves(&self, revision: Revision) -> Moves {
        let Some(sides) = Sides::new(&self.past, revision) else {
            return Moves::default();
        };
        let requests = self.node.traffic.samples.whole_requests();
        sides.find_moves(&self.node, requests)
    }

    fn have_targets_changed(&self, upstream: &Name, revision: Revision) -> bool {
        blame::have_targets_changed(&self.node, &self.past, upstream, revision)
    }
}

/// Looks for regressions in the traffic of the routes, and updates the incidents. Returns `true` if
/// an incident is open, or has just ended.
pub(super) async fn update(doctor: &Doctor, node: &Arc<Node>, cluster: &ClusterHandle) -> bool {
    let now_s = Timestamp::now().as_secs();
    let has_open_incident = || doctor.incidents.lock().open().next().is_some();
    let was_open = has_open_incident();
    let local = LocalNode {
        node: node.clone(),
        past: Arc::new(cluster.consensus.past()),
    };

    // On a blocking thread, because it may compile the routes of recent changes.
    let watched = doctor.incidents.lock().watched();
    let observer = local.clone();
    let analyses = doctor.analyses.clone();
    let surveying = panics::spawn_blocking(move || {
        Survey::new(&observer, &mut analyses.lock(), watched, now_s)
    });

    let mut unjudged = BTreeSet::new();
    if let Ok(Some(survey)) = surveying.await {
        let query = RecentTraffic(survey.asked.clone());
        let nodes = cluster.ask_within(&query, ANSWER_TIMEOUT).await.answers;

        let mut incidents = doctor.incidents.lock();
        incidents.judge(&local, &survey, &nodes, now_s);
        add_causes(&mut incidents, &local, cluster, now_s);
        unjudged = incidents.find_unjudged(&survey);
    }
    *doctor.unjudged_routes.lock() = unjudged;
    doctor.incidents.lock().expire(now_s);
    was_open || has_open_incident()
}

/// Adds to the open incidents what only the node knows about their causes.
fn add_causes(incidents: &mut Incidents, local: &LocalNode, cluster: &ClusterHandle, now_s: u64) {
    let config = local.config();
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    for incident in incidents.0.iter_mut().filter(|incident| incident.is_open()) {
        incident.only_node = incident
            .only_node_id
            .filter(|id| cluster_state.nodes.contains_key(id))
            .map(|id| cluster_state.name_of(id));
        describe::add_details(incident, |harm| {
            describe::details(config, &local.node.catalog, harm, now_s)
        });
    }
    steps::find_upstreams(incidents, config, |route| {
        steps::called_upstreams(config, route)
    });
}
