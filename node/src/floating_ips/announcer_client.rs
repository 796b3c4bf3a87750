//! The node's connection to its announcer, the privileged helper that adds floating IPs to the
//! interface. Sending never blocks, and the client reconnects by itself.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    net::{IpAddr, TcpListener},
    os::fd::AsFd,
    path::PathBuf,
    time::Instant,
};

use announcer::protocol::{
    Channel, DESCRIPTORS_MAX, Event, Request, TIMEOUT, UPDATE_INTERVAL, Update,
};
use floating::Obstacle;
use socket2::SockRef;

pub(super) struct AnnouncerClient {
    /// `None` without the setting `announcer`.
    path: Option<PathBuf>,
    session: Option<Session>,
    /// The last update, and when it was sent or failed.
    last: Option<(Update, Instant)>,
    /// The addresses whose SYNs the listeners drop.
    filtered: BTreeSet<IpAddr>,
    /// When a filter was last requested. It starts at the creation of this client, because a
    /// previous client may have just sent a request.
    filter_sent_at: Instant,
    /// True if the log says that the announcer does not answer.
    has_logged_failure: bool,
}

struct Session {
    channel: Channel,
    status: BTreeMap<IpAddr, Option<Obstacle>>,
    /// The addresses that the announcer has confirmed to hold.
    held: BTreeSet<IpAddr>,
    /// The oldest first. The announcer answers each update with one status, in order.
    unanswered: VecDeque<PendingUpdate>,
}

struct PendingUpdate {
    sent_at: Instant,
    hold: BTreeSet<IpAddr>,
}

impl AnnouncerClient {
    pub(super) fn new(path: Option<PathBuf>) -> Self {
        Self {
            path,
            session: None,
            last: None,
            filtered: BTreeSet::new(),
            filter_sent_at: Instant::now(),
            has_logged_failure: false,
        }
    }

    /// Returns why the announcer can't hold the address.
    pub(super) fn obstacle(&self, ip: IpAddr) -> Option<Obstacle> {
        let status = self
            .session
            .as_ref()
            .and_then(|session| session.status.get(&ip).copied());
        match status {
            Some(obstacle) => obstacle,
            None if self.path.is_some() => Some(Obstacle::AnnouncerSilent),
            None => Some(Obstacle::NoAnnouncer),
        }
    }

    /// Returns the filtered addresses whose removal the announcer has not confirmed.
    pub(super) fn filtered_and_held(&self) -> impl Iterator<Item = &IpAddr> {
        self.session
            .iter()
            .flat_map(|session| session.held.intersection(&self.filtered))
    }

    /// Sends the update if it changes anything or requests packets, or else as a heartbeat.
    pub(super) fn update(&mut self, update: Update) {
        let Some(path) = &self.path else { return };
        if !self.is_due(&update) {
            return;
        }

        let session = match self.session.take() {
            Some(session) => Ok(session),
            None => Channel::connect(path).map(Session::new),
        };
        match session.and_then(|mut session| session.send(&update).map(|()| session)) {
            Ok(session) => self.session = Some(session),
            Err(error) => self.fail(&error),
        }
        self.last = Some((update, Instant::now()));
    }

    fn is_due(&self, update: &Update) -> bool {
        let Some((last, sent_at)) = &self.last else {
            return true;
        };
        let has_packets = !update.probe.is_empty() || !update.announce.is_empty();
        let has_changed = last.watch != update.watch || last.hold != update.hold;
        has_packets || has_changed || sent_at.elapsed() >= UPDATE_INTERVAL
    }

    /// Makes the listeners drop SYNs to these addresses, and no others. Call it at each tick.
    pub(super) fn drop_syns(&mut self, addresses: BTreeSet<IpAddr>, listeners: &[TcpListener]) {
        let session = match &self.session {
            Some(session) if !addresses.is_empty() => session,
            _ => return self.remove_filters(listeners),
        };
        if addresses == self.filtered {
            return;
        }

        let descriptors: Vec<_> = listeners.iter().map(AsFd::as_fd).collect();
        let request = Request::DropSyns(addresses.clone());
        let sent = descriptors
            .chunks(DESCRIPTORS_MAX)
            .try_for_each(|chunk| session.channel.send(&request, chunk));
        self.filtered = addresses;
        self.filter_sent_at = Instant::now();
        if let Err(error) = sent {
            self.fail(&error);
        }
    }

    fn remove_filters(&mut self, listeners: &[TcpListener]) {
        let timeout = self
            .last
            .as_ref()
            .map_or(TIMEOUT, |(update, _)| update.timeout);

        // The removal is repeated, because the announcer may not have read the last request yet.
        if !self.filtered.is_empty() || self.filter_sent_at.elapsed() < 2 * timeout {
            for listener in listeners {
                // This needs no capability, and fails if there is no filter.
                let _ = SockRef::from(listener).detach_filter();
            }
        }
        self.filtered.clear();
    }

    /// Reads the announcer's messages until other machines claim addresses. Returns these with the
    /// MAC addresses. Cancelling this loses no message.
    pub(super) async fn next_conflicts(&mut self) -> BTreeMap<IpAddr, [u8; 6]> {
        while let Some(session) = &mut self.session {
            match session.channel.receive().await {
                Ok((Event::Conflicts(conflicts), _)) => return conflicts,
                Ok((Event::Status(status), _)) => {
                    session.status = status;
                    session.held = session
                        .unanswered
                        .pop_front()
                        .map(|answered| answered.hold)
                        .unwrap_or_default();
                    if self.has_logged_failure {
                        self.has_logged_failure = false;
                        tracing::info!("the announcer answers again");
                    }
                }
                Err(error) => self.fail(&error),
            }
        }
        std::future::pending().await
    }

    fn fail(&mut self, error: &io::Error) {
        self.session = None;
        if !self.has_logged_failure {
            self.has_logged_failure = true;
            tracing::warn!(
                socket = ?self.path,
                %error,
                "the announcer does not answer, so this node holds no floating IP"
            );
        }
    }
}

impl Session {
    fn new(channel: Channel) -> Self {
        Self {
            channel,
            status: BTreeMap::new(),
            held: BTreeSet::new(),
            unanswered: VecDeque::new(),
        }
    }

    fn send(&mut self, update: &Update) -> io::Result<()> {
        if let Some(oldest) = self.unanswered.front()
            && oldest.sent_at.elapsed() >= update.timeout
        {
            return Err(io::ErrorKind::TimedOut.into());
        }

        self.unanswered.push_back(PendingUpdate {
            sent_at: Instant::now(),
            hold: update.hold.clone(),
        });
        self.channel.send(&Request::Update(update.clone()), &[])
    }
}
