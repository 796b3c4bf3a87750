//! Records the events that may lose counts of quotas (promise 13).

use std::{
    ops::{Deref, DerefMut},
    time::Instant,
};

use phalanx_tests::invariant::{AcceptedLoss, LossReason};

use crate::nodes::Nodes;

/// The nodes of an experiment. Its methods hide those of [`Nodes`] with the same names, so that
/// every kill and crash is recorded.
///
/// A wipe is not recorded. It follows a kill, or a graceful shutdown, which must lose nothing.
pub struct RecordedNodes {
    nodes: Box<dyn Nodes>,
    began: Instant,
    pub(super) losses: Vec<AcceptedLoss>,
}

impl RecordedNodes {
    /// Times are relative to `began`.
    pub(super) fn new(nodes: Box<dyn Nodes>, began: Instant) -> Self {
        Self {
            nodes,
            began,
            losses: Vec::new(),
        }
    }

    /// Kills several nodes with SIGKILL at the same time.
    pub fn kill(&mut self, indexes: &[usize]) {
        let from_us = self.now_us();
        self.nodes.kill(indexes);
        for index in indexes {
            self.accept_loss(*index, LossReason::Killed, from_us);
        }
    }

    /// Waits until a node exits by itself, and returns the exit code.
    pub fn wait_for_exit(&mut self, index: usize) -> i32 {
        let from_us = self.now_us();
        let exit_code = self.nodes.wait_for_exit(index);
        if exit_code != 0 {
            self.accept_loss(index, LossReason::Killed, from_us);
        }
        exit_code
    }

    /// Accepts that this node loses its counts from `from_us` until now.
    pub fn accept_loss(&mut self, index: usize, reason: LossReason, from_us: u64) {
        let to_us = self.now_us();
        self.losses.push(AcceptedLoss {
            node: self.nodes.member(index).name,
            reason,
            from_us,
            to_us,
        });
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

impl Deref for RecordedNodes {
    type Target = dyn Nodes;

    fn deref(&self) -> &Self::Target {
        &*self.nodes
    }
}

impl DerefMut for RecordedNodes {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut *self.nodes
    }
}
