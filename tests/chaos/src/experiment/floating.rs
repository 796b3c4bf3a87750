//! Gives the cluster floating IPs, and observes their holders.

use phalanx_tests::{floating::FloatingIpState, try_until_true};
use serde_json::{Map, Value, json};

use super::Experiment;

impl Experiment {
    /// Adds one floating IP for each node, so that a fault of any node hits a holder. Does nothing
    /// if the nodes are processes, because they share one network namespace.
    pub fn add_floating_ips(&mut self) {
        self.floating_ips = self.nodes.floating_ips();
        if self.floating_ips.is_empty() {
            return;
        }

        let objects = self.floating_ips.iter().enumerate();
        let objects: Map<String, Value> = objects
            .map(|(number, ip)| (format!("ip{number}"), json!({"ip": ip.to_string()})))
            .collect();
        let document = json!({"version": 1, "floating_ips": objects});
        let body = json!({"document": document.to_string()});
        self.recording.record_write(|| {
            let result = self
                .nodes
                .admin(0)
                .must("POST", "/v1/apply?wait=all", &body);
            result["revision"]
                .as_u64()
                .expect("the revision of the change")
        });
        self.observe_floating_ips();
    }

    /// Waits until each floating IP has exactly one holder and answers, and records the states.
    /// After a timeout, it records the last states, which violate promise 12.
    pub fn observe_floating_ips(&self) {
        if self.floating_ips.is_empty() {
            return;
        }
        let pids: Vec<_> = self
            .nodes
            .indexes()
            .into_iter()
            .map(|index| self.nodes.pid(index))
            .collect();
        let observe = || -> Vec<FloatingIpState> {
            self.floating_ips
                .iter()
                .map(|ip| FloatingIpState::observe(*ip, &pids))
                .collect()
        };
        let mut states = Vec::new();
        try_until_true(|| {
            states = observe();
            states.iter().all(|state| state.serving_holder().is_some())
        });

        let at_us = self.recording.now_us();
        self.floating_ip_states
            .borrow_mut()
            .extend(states.into_iter().map(|state| (at_us, state)));
    }
}
