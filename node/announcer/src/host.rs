//! Manages the floating IPs of one node on this machine's network interfaces.
//!
//! The node decides which addresses it holds, and sends that as an [`Update`]. This module adds and
//! removes them, sends probes and announcements, and reports other machines that claim them. An
//! address has a short lifetime in the kernel, so it disappears unless it is renewed.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    os::fd::OwnedFd,
    time::{Duration, Instant},
};

use base::{cidr::Cidr, log_limit::LogLimit};
use floating::{Obstacle, Packet};
use futures::future::select_all;
use socket2::Socket;
use tokio::time::sleep_until;

use crate::{
    filter,
    interfaces::{Interface, Interfaces},
    link::Link,
    netlink,
    packet::Mac,
    protocol::{Event, Update},
};

/// The time between two renewals of an address in the kernel.
const RENEW_INTERVAL: Duration = Duration::from_millis(900);
/// How long a failed system call keeps the node from holding an address.
const FAILURE_BACKOFF: Duration = Duration::from_secs(3);
/// The minimum time between two messages about conflicts, so that a flood does not reach the node.
const CONFLICT_INTERVAL: Duration = Duration::from_millis(50);

/// An address that this process has added.
struct AddedAddress {
    interface: Interface,
    renewed_at: Instant,
}

/// The state of a floating IP. The node watches all of them, whether or not it holds them.
#[derive(Default)]
struct WatchedAddress {
    /// `None` while this node does not hold the address.
    added: Option<AddedAddress>,
    /// When a system call for the address last failed. See [`FAILURE_BACKOFF`].
    failed_at: Option<Instant>,
}

/// The addresses and sockets of one session. Dropping it removes the addresses.
pub(crate) struct Host<'a> {
    /// The networks in which the node may hold addresses.
    allowed: &'a [Cidr],
    interfaces: Interfaces,
    /// The sockets for probes and announcements: one for each interface and IP version in use.
    links: Vec<Link>,
    watched: BTreeMap<IpAddr, WatchedAddress>,
    /// The conflicts that have not been reported to the node yet.
    conflicts: BTreeMap<IpAddr, Mac>,
    /// The earliest time for the next report of conflicts.
    conflicts_due_at: Instant,
    log_limit: LogLimit,
}

impl<'a> Host<'a> {
    pub(crate) fn new(allowed: &'a [Cidr]) -> Self {
        Self {
            allowed,
            interfaces: Interfaces::default(),
            links: Vec::new(),
            watched: BTreeMap::new(),
            conflicts: BTreeMap::new(),
            conflicts_due_at: Instant::now(),
            log_limit: LogLimit::default(),
        }
    }

    /// Adds, renews and removes addresses, and sends the requested packets. Returns the status of
    /// each watched address: the reason why this machine can't hold it, if there is one.
    pub(crate) fn update(&mut self, update: &Update) -> io::Result<Event> {
        let unwatched = self
            .watched
            .extract_if(.., |ip, _| !update.watch.contains(ip));
        for (ip, mut watched) in unwatched {
            watched.release(ip);
        }
        self.interfaces = Interfaces::read()?;

        let mut status = BTreeMap::new();
        let mut links_in_use = Vec::new();
        for ip in update.watch.iter().copied() {
            // Taken out of the map, because `apply` borrows all of `self`.
            let mut watched = self.watched.remove(&ip).unwrap_or_default();
            let obstacle = match self.find_interface(ip, &watched) {
                Ok(interface) => {
                    links_in_use.push((interface.clone(), ip));
                    match self.apply(ip, interface, &mut watched, update) {
                        Ok(()) => None,
                        Err(error) => {
                            self.record_failure(ip, &mut watched, &error);
                            Some(Obstacle::Failed)
                        }
                    }
                }
                Err(obstacle) => Some(obstacle),
            };
            if obstacle.is_some() || !update.hold.contains(&ip) {
                watched.release(ip);
            }
            self.watched.insert(ip, watched);
            status.insert(ip, obstacle);
        }

        self.links.retain(|link| {
            links_in_use
                .iter()
                .any(|(interface, ip)| link.serves(interface, *ip))
        });
        Ok(Event::Status(status))
    }

    fn record_failure(&mut self, ip: IpAddr, watched: &mut WatchedAddress, error: &io::Error) {
        if self.log_limit.admit() {
            tracing::error!(%ip, %error, "can't add, probe or announce a floating IP");
        }
        watched.failed_at = Some(Instant::now());
    }

    /// True if `ip` is in an allowed network, and is not an IPv4-mapped IPv6 address.
    fn is_allowed(&self, ip: IpAddr) -> bool {
        ip == ip.to_canonical() && self.allowed.iter().any(|network| network.contains(ip))
    }

    /// Returns the interface that can hold `ip`, or the reason why this machine can't hold it.
    fn find_interface(&self, ip: IpAddr, watched: &WatchedAddress) -> Result<Interface, Obstacle> {
        if !self.is_allowed(ip) {
            return Err(Obstacle::NotAllowed);
        }
        // The address was configured by other means. A probe would not reveal that, and adding it
        // again would replace its lifetime with our short one.
        if watched.added.is_none() && self.interfaces.has_ip(ip) {
            return Err(Obstacle::Configured);
        }
        if let Some(failed_at) = watched.failed_at
            && failed_at.elapsed() < FAILURE_BACKOFF
        {
            return Err(Obstacle::Failed);
        }

        // Use the interface of the route to `ip`: on any other, reverse path filtering would drop
        // the clients' packets. Once the address is added, its route is local, so the lookup
        // can't be repeated.
        let index = match &watched.added {
            Some(added) => Some(added.interface.index),
            None => netlink::on_link_interface(ip),
        };
        index
            .and_then(|index| self.interfaces.get(index))
            .cloned()
            .ok_or(Obstacle::NoInterface)
    }

    /// Returns the index in `links` of the link for `ip` on this interface.
    fn find_or_open_link(&mut self, interface: &Interface, ip: IpAddr) -> io::Result<usize> {
        let existing = self
            .links
            .iter()
            .position(|link| link.serves(interface, ip));
        if let Some(index) = existing {
            return Ok(index);
        }
        self.links
            .push(Link::open(interface.clone(), ip.is_ipv6())?);
        Ok(self.links.len() - 1)
    }

    /// Probes, adds, renews and announces one address, as far as `update` requests it.
    fn apply(
        &mut self,
        ip: IpAddr,
        interface: Interface,
        watched: &mut WatchedAddress,
        update: &Update,
    ) -> io::Result<()> {
        let link_index = self.find_or_open_link(&interface, ip)?;
        let link = &self.links[link_index];
        if update.probe.contains(&ip) {
            link.send(ip, Packet::Probe)?;
        }
        if !update.hold.contains(&ip) {
            return Ok(());
        }

        let added = watched.added.as_ref();
        // A new MAC address, for example after a bond has failed over, needs an announcement too.
        let is_new = added.is_none_or(|added| added.interface != interface);
        let is_renewal_due = added.is_none_or(|added| added.renewed_at.elapsed() >= RENEW_INTERVAL);
        if is_new || is_renewal_due || !self.interfaces.has_ip(ip) {
            netlink::add(interface.index, ip)?;
            if is_new {
                tracing::info!(%ip, interface = interface.name, "added a floating IP");
            }
            watched.added = Some(AddedAddress {
                interface,
                renewed_at: Instant::now(),
            });
        }

        if is_new || update.announce.contains(&ip) {
            link.send(ip, Packet::Announcement)?;
        }
        Ok(())
    }

    /// Makes the listeners drop SYNs to these addresses. Closes this process's descriptors
    /// afterwards, so that the sockets don't outlive the node.
    pub(crate) fn drop_syns(&self, addresses: &BTreeSet<IpAddr>, listeners: Vec<OwnedFd>) {
        let program =
            filter::drop_syns(addresses.iter().copied().filter(|ip| self.is_allowed(*ip)));
        let attached = listeners
            .into_iter()
            .try_for_each(|listener| Socket::from(listener).attach_filter(&program));
        if let Err(error) = attached {
            tracing::error!(
                %error,
                "can't attach a filter to a listener: the handover may reset connections"
            );
        }
    }

    /// Waits until other machines claim watched addresses. Cancelling this loses no packet.
    pub(crate) async fn next_conflicts(&mut self) -> Event {
        // `select_all` panics on an empty list.
        if self.links.is_empty() {
            return std::future::pending().await;
        }

        while self.conflicts.is_empty() || Instant::now() < self.conflicts_due_at {
            let next_packet = select_all(self.links.iter().map(|link| Box::pin(link.receive())));
            let has_conflicts = !self.conflicts.is_empty();
            let claim = tokio::select! {
                (claim, ..) = next_packet => claim,
                () = sleep_until(self.conflicts_due_at.into()), if has_conflicts => None,
            };
            // Another interface of this machine may answer a probe.
            if let Some((ip, mac)) = claim
                && self.watched.contains_key(&ip)
                && !self.interfaces.has_mac(mac)
            {
                self.conflicts.insert(ip, mac);
            }
            // A flood of packets must not delay the node's requests.
            tokio::task::yield_now().await;
        }

        self.conflicts_due_at = Instant::now() + CONFLICT_INTERVAL;
        Event::Conflicts(std::mem::take(&mut self.conflicts))
    }
}

impl WatchedAddress {
    /// Removes the address from its interface, if this process has added it.
    fn release(&mut self, ip: IpAddr) {
        let Some(AddedAddress { interface, .. }) = self.added.take() else {
            return;
        };
        match netlink::remove(interface.index, ip) {
            Ok(()) => tracing::info!(%ip, interface = interface.name, "removed a floating IP"),
            Err(error) => {
                tracing::error!(%ip, %error, "can't remove a floating IP; it expires within 4 s")
            }
        }
    }
}

impl Drop for Host<'_> {
    fn drop(&mut self) {
        for (ip, watched) in &mut self.watched {
            watched.release(*ip);
        }
    }
}
