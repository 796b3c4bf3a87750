//! The nodes of a simulated cluster. Their disks outlive their processes.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use journal::encryption::Cipher;
use model::{Change, Config, NodeId, Violation, usage::NodeProcess};
use tokio::{sync::watch, time::Instant};

use super::{
    disk::{Disk, End, Mount},
    files::SimFiles,
    net::{Net, SimDial},
    records::SimStores,
    runtime::{below, percent},
};
use crate::{
    Admission, Consensus, Error, Identity, PublicKeys, Settings, Storage,
    peer::{addresses::Addresses, directory::Directory},
    storage::{Backend, store::writer::StoreLimits},
};

pub(super) const CLUSTER: &str = "simulated";

struct AdmitAll;

impl Admission for AdmitAll {
    fn check(&self, config: &Config, change: &Change) -> Result<Config, Vec<Violation>> {
        Ok(config.with_ops(&change.ops))
    }
}

/// The process of a node, from its start to its end.
#[derive(Clone)]
pub(crate) struct Process {
    /// Differs after each start.
    pub(super) id: NodeProcess,
    pub(crate) consensus: Consensus,
    pub(crate) alive: Arc<AtomicBool>,
    pub(crate) mount: Mount,
}

/// A current or former member of the cluster.
pub(crate) struct Member {
    pub(crate) disk: Arc<Disk>,
    pub(super) address: String,
    /// The members that the cluster announced when this one joined.
    pub(super) announced: PublicKeys,
    pub(crate) process: Option<Process>,
    pub(crate) removed: bool,
}

/// The nodes and their network.
pub(crate) struct Group {
    pub(crate) net: Arc<Net>,
    pub(crate) members: RefCell<BTreeMap<NodeId, Member>>,
    /// The setting `voters_max` of new nodes.
    pub(super) voters_max: Cell<Option<u32>>,
    /// The number of zones in which new nodes are placed at random.
    pub(super) zones: Cell<u64>,
    /// Why a change that nobody has confirmed must stay.
    pub(super) obstacle: watch::Sender<Option<String>>,
    settings: Settings,
    addresses: Cell<u64>,
    starts: Cell<u64>,
    began: Instant,
    trace: RefCell<Vec<String>>,
    violations: RefCell<BTreeSet<String>>,
}

impl Group {
    /// Returns a group without nodes.
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            net: Arc::default(),
            members: RefCell::default(),
            voters_max: Cell::new(None),
            zones: Cell::new(1),
            obstacle: watch::Sender::new(None),
            settings,
            addresses: Cell::new(0),
            starts: Cell::new(0),
            began: Instant::now(),
            trace: RefCell::default(),
            violations: RefCell::default(),
        }
    }

    /// Milliseconds since the simulation began.
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Adds an event to the trace.
    pub(crate) fn log(&self, what: impl Into<String>) {
        self.trace
            .borrow_mut()
            .push(format!("{:>7} {}", self.now(), what.into()));
    }

    /// Records a broken guarantee.
    pub(crate) fn violate(&self, what: String) {
        self.log(format!("VIOLATION {what}"));
        self.violations.borrow_mut().insert(what);
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        self.violations.borrow().iter().cloned().collect()
    }

    pub(crate) fn trace(&self) -> Vec<String> {
        self.trace.borrow().clone()
    }

    /// The nodes with a running process.
    pub(crate) fn running(&self) -> Vec<(NodeId, Process)> {
        let members = self.members.borrow();
        let running = members
            .iter()
            .filter_map(|(id, member)| Some((*id, member.process.clone()?)));
        running
            .filter(|(_, process)| process.alive.load(Ordering::SeqCst))
            .collect()
    }

    /// The ids of the current members.
    pub(crate) fn ids(&self) -> Vec<NodeId> {
        let members = self.members.borrow();
        members
            .iter()
            .filter(|(_, member)| !member.removed)
            .map(|(id, _)| *id)
            .collect()
    }

    pub(super) fn next_address(&self) -> String {
        self.addresses.set(self.addresses.get() + 1);
        format!("node{}:7000", self.addresses.get())
    }

    /// Adds a node that has never been started.
    pub(super) fn add(&self, id: NodeId, address: String) {
        let disk = Arc::<Disk>::default();
        let announced = {
            let members = self.members.borrow();
            let known = members.iter().filter(|(_, member)| !member.removed);
            // A simulated node uses its address as its public key.
            known
                .map(|(id, member)| (*id, member.address.clone()))
                .collect()
        };
        let member = Member {
            disk,
            address,
            announced,
            process: None,
            removed: false,
        };
        if self.members.borrow_mut().insert(id, member).is_some() {
            self.violate(format!("node id {id} was given twice"));
        }
    }

    /// Starts the process of a node with the contents of its disk.
    pub(crate) async fn start(&self, id: NodeId) {
        let alive = Arc::new(AtomicBool::new(true));
        let (disk, address) = {
            let members = self.members.borrow();
            (members[&id].disk.clone(), members[&id].address.clone())
        };
        let mount = Mount::new(disk.clone(), alive.clone());
        match self.begin(id, mount.clone(), alive.clone()).await {
            Ok(consensus) => {
                let services =
                    consensus.services(tonic::service::Routes::default(), Arc::new(|_, _| {}));
                self.net.listen(&address, id, alive.clone(), services);
                self.log(format!("node {id} starts"));
                if let Some(member) = self.members.borrow_mut().get_mut(&id) {
                    self.starts.set(self.starts.get() + 1);
                    let id = NodeProcess {
                        node: id,
                        at_ms: self.starts.get(),
                    };
                    member.process = Some(Process {
                        id,
                        consensus,
                        alive,
                        mount,
                    });
                }
            }
            // The fuse ended the process during the start.
            Err(_) if !alive.load(Ordering::SeqCst) => {
                let end = self.random_end();
                disk.lose(end);
                self.log(format!("node {id} ends while it starts: {end:?}"));
            }
            // In production, the supervisor restarts the process.
            Err(Error::Io { .. } | Error::Fatal(_)) if mount.has_refused() => {
                disk.lose(End::Kill);
                self.log(format!("node {id} finds its disk full as it starts"));
            }
            Err(error) => self.violate(format!("node {id} refuses to start: {error}")),
        }
    }

    async fn begin(
        &self,
        id: NodeId,
        mount: Mount,
        alive: Arc<AtomicBool>,
    ) -> Result<Consensus, Error> {
        let disk = self.members.borrow()[&id].disk.clone();
        let backend = Backend {
            files: Arc::new(SimFiles::new(mount.clone())),
            // Every second node has a data key.
            cipher: id.0.is_multiple_of(2).then(|| Cipher::new(&[7; 32])),
            boot: mount.boot(),
            stores: Arc::new(SimStores { mount }),
            // Small segments, so that there are many.
            segment_bytes: 1_024 << below(5),
            // Some changes don't fit into a batch, and the store is rebuilt now and then.
            store_limits: StoreLimits {
                batch_steps: 4 << below(4),
                slack_bytes: below(4_096),
                ..StoreLimits::default()
            },
        };
        let (storage, worker) = Storage::open_with_backend(backend, Path::new("simulated"))?;
        let watch = storage.disk.clone();
        tokio::spawn(worker.simulate(alive.clone(), move || {
            disk.clone().wait_for_sync(watch.clone())
        }));

        let identity = {
            let address = self.members.borrow()[&id].address.clone();
            Identity {
                node_id: id,
                cluster_id: CLUSTER.into(),
                epoch: 1,
                address,
            }
        };
        let (public_key, announced) = {
            let members = self.members.borrow();
            (members[&id].address.clone(), members[&id].announced.clone())
        };
        let dial = Arc::new(SimDial {
            net: self.net.clone(),
            node: id,
            public_key,
            alive,
        });
        let known = (
            Directory::following(&storage, announced),
            Addresses::default(),
        );
        let settings = self.settings.clone();
        let consensus = Consensus::start_with_dial(
            storage,
            identity,
            dial,
            known,
            Arc::new(AdmitAll),
            settings,
        )
        .await?;
        let obstacle = self.obstacle.subscribe();
        tokio::spawn(
            consensus
                .clone()
                .end_expired_changes(move || std::future::ready(obstacle.borrow().clone())),
        );
        Ok(consensus)
    }

    /// A random way for a process to end after its fuse has blown.
    pub(super) fn random_end(&self) -> End {
        if percent(60) { End::Power } else { End::Kill }
    }

    /// Ends the process of a node, if it runs. With [`End::Power`], its disk also loses data that
    /// is not durable.
    pub(crate) fn end(&self, id: NodeId, end: End) {
        let mut members = self.members.borrow_mut();
        let Some(member) = members.get_mut(&id) else {
            return;
        };
        if let Some(process) = member.process.take() {
            process.alive.store(false, Ordering::SeqCst);
            // The tasks of the dead process can't reach disk or network any more. This ends them.
            tokio::spawn(async move { process.consensus.abandon().await });
        }
        member.disk.lose(end);
        drop(members);
        self.log(format!("node {id} ends: {end:?}"));
    }

    /// Ends the process of a node if it has failed, and starts a new one if `start` is set.
    pub(crate) async fn restart(&self, id: NodeId, start: bool) {
        if self.has_blown(id) {
            self.end(id, self.random_end());
        }
        if self.has_given_up(id) {
            self.end(id, End::Kill);
        }
        let down = self.members.borrow()[&id].process.is_none();
        if down && start {
            self.start(id).await;
        }
    }

    /// True if the fuse of the node's disk has ended its process.
    fn has_blown(&self, id: NodeId) -> bool {
        let members = self.members.borrow();
        members[&id]
            .process
            .as_ref()
            .is_some_and(|process| !process.alive.load(Ordering::SeqCst))
    }

    /// True if consensus has ended on this node because its disk was full. Then the process ends
    /// too (node/src/cluster/handle.rs).
    fn has_given_up(&self, id: NodeId) -> bool {
        let members = self.members.borrow();
        members[&id].process.as_ref().is_some_and(|process| {
            process.mount.has_refused() && process.consensus.fatal().borrow().is_some()
        })
    }
}
