//! Lets each simulated node look for incidents once in each slice, as `doctor` does.

use std::{collections::BTreeMap, ops::DerefMut};

use model::{Config, Name, NodeId, PolicyCatalog, Revision, event::Event};
use traffic::{History, SLICE};
use verdict::{Analyses, Change, Incident, Incidents, Moves, NodeTraffic, Observer, Survey};

use crate::{
    cluster::{Cluster, Node, timestamp},
    outcome::{Ending, OVERTIME_S, Outcome, is_traced},
    random::floor,
    revision::{TestedRevision, reroutes},
    scenario::{Edit, Scenario},
    world::Request,
};

/// How long after the end of a slice a node judges it.
const JUDGE_DELAY_S: f64 = 0.45;

/// The state of one node at some time.
struct NodeView<'a> {
    node: &'a Node,
    catalog: &'a dyn PolicyCatalog,
    edit: Edit,
    revision: &'a TestedRevision,
    has_change: bool,
}

impl Observer for NodeView<'_> {
    fn config(&self) -> &Config {
        if self.has_change {
            &self.revision.new
        } else {
            &self.revision.old
        }
    }

    fn catalog(&self) -> &dyn PolicyCatalog {
        self.catalog
    }

    fn traffic(&self) -> impl DerefMut<Target = History> {
        self.node.history.borrow_mut()
    }

    fn events(&self) -> impl Iterator<Item = &Event> {
        self.has_change.then_some(&self.revision.event).into_iter()
    }

    fn change(&self, _: Revision) -> Option<Change> {
        Some(self.revision.change())
    }

    fn moves(&self, _: Revision) -> Moves {
        Moves::new(&reroutes(self.edit, &self.node.urls_after))
    }

    fn have_targets_changed(&self, _: &Name, _: Revision) -> bool {
        false
    }
}

/// Runs `doctor` on all nodes, until a node blames the change.
pub(crate) fn run_doctor(scenario: &Scenario, requests: &[Request]) -> Outcome {
    let catalog = policies_standard::standard();
    let revision = TestedRevision::new(scenario);
    let mut cluster = Cluster::start(scenario, requests);
    let mut all_incidents: Vec<Incidents> =
        cluster.nodes.iter().map(|_| Incidents::default()).collect();
    let mut all_analyses: Vec<Analyses> =
        cluster.nodes.iter().map(|_| Analyses::default()).collect();

    while f64::from(cluster.second) < scenario.end_s() + OVERTIME_S {
        let second = (cluster.second + 1).next_multiple_of(floor(SLICE.as_secs_f64()));
        let at_s = f64::from(second) + JUDGE_DELAY_S;
        cluster.serve_until(at_s);
        let states = all_incidents.iter_mut().zip(&mut all_analyses);
        for (node, (incidents, analyses)) in cluster.nodes.iter().zip(states) {
            let view = NodeView {
                node,
                catalog: &catalog,
                edit: scenario.edit,
                revision: &revision,
                has_change: at_s >= scenario.change_s,
            };
            update_incidents(incidents, analyses, &view, &cluster);
        }

        let elapsed_s = at_s - scenario.change_s;
        if is_traced() {
            println!("{elapsed_s:.1}s: {}", describe_open(&all_incidents));
        }
        let mut open = all_incidents.iter().flat_map(Incidents::open);
        if let Some(incident) = open.find(|incident| incident.blames(revision.new.revision)) {
            let ending = if at_s <= scenario.end_s() {
                Ending::Blamed
            } else {
                Ending::BlamedLate
            };
            let sentence = format!("after {elapsed_s:.0}s, {}", describe(incident));
            return Outcome { ending, sentence };
        }
    }

    Outcome {
        ending: Ending::NotBlamed,
        sentence: describe_open(&all_incidents),
    }
}

fn update_incidents(
    incidents: &mut Incidents,
    analyses: &mut Analyses,
    view: &NodeView<'_>,
    cluster: &Cluster<'_>,
) {
    let now_s = timestamp(cluster.second).as_secs();
    if let Some(survey) = Survey::new(view, analyses, incidents.watched(), now_s) {
        let mut answers = BTreeMap::new();
        for (id, node) in (1..).zip(&cluster.nodes) {
            answers.insert(NodeId(id), answer(node, &survey));
        }
        incidents.judge(view, &survey, &answers, now_s);
    }
    incidents.expire(now_s);
}

fn answer(node: &Node, survey: &Survey) -> NodeTraffic {
    let history = node.history.borrow();
    survey
        .asked
        .iter()
        .filter_map(|route| Some((route.clone(), history.series(route)?)))
        .collect()
}

fn describe_open(all_incidents: &[Incidents]) -> String {
    let open = all_incidents.iter().flat_map(Incidents::open);
    let mut descriptions: Vec<String> = open.map(describe).collect();
    descriptions.dedup();
    format!("the open incidents are [{}]", descriptions.join("; "))
}

fn describe(incident: &Incident) -> String {
    let harm = incident.harm();
    format!(
        "{:?} of {:?} rose from {:.2} to {:.2}, with status {:?}",
        harm.symptom, incident.group, harm.usual, harm.share, harm.failure.status
    )
}
