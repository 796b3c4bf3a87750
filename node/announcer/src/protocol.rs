//! The messages between a node and its announcer: JSON on a Unix socket of the type
//! `SOCK_SEQPACKET`. After an upgrade, the two may have different versions, so new fields need
//! defaults.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::IpAddr,
    os::{
        fd::{BorrowedFd, OwnedFd},
        unix::fs::MetadataExt,
    },
    path::Path,
    time::Duration,
};

use floating::Obstacle;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::{io::Interest, net::UnixStream};

/// The maximum time between two [`Request::Update`]s.
pub const UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// Each side closes the connection if the other is silent for this long, unless an [`Update`] sets
/// a longer timeout.
pub const TIMEOUT: Duration = floating::PAUSE;
/// The longest timeout.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// The maximum number of descriptors with one message. Linux allows 253.
pub const DESCRIPTORS_MAX: usize = 128;
/// The maximum size of a message. Four lists of 64 IPv6 addresses have 11 KB.
const BYTES_MAX: usize = 16 << 10;

/// The addresses that the node cares about.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Update {
    /// All floating IPs. The announcer reports their obstacles and conflicts.
    pub watch: BTreeSet<IpAddr>,
    /// The addresses that this machine must have. The announcer removes its other ones.
    pub hold: BTreeSet<IpAddr>,
    /// The addresses for which to send one probe.
    pub probe: BTreeSet<IpAddr>,
    /// The held addresses for which to send one announcement.
    pub announce: BTreeSet<IpAddr>,
    /// The timeout from now on. The announcer clamps it between [`TIMEOUT`] and [`TIMEOUT_MAX`].
    pub timeout: Duration,
}

/// A message of the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// The first message.
    Hello {
        /// The node's [`network_namespace`].
        namespace: Option<u64>,
    },
    /// Answered with [`Event::Status`].
    Update(Update),
    /// Makes the listeners that come with this message drop SYNs to these addresses.
    DropSyns(BTreeSet<IpAddr>),
}

/// A message of the announcer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// For each watched address, why this machine can't hold it.
    Status(BTreeMap<IpAddr, Option<Obstacle>>),
    /// Other machines have announced watched addresses, or have answered probes. Each address has
    /// the MAC address of such a machine, or zeros if the packet has none.
    Conflicts(BTreeMap<IpAddr, [u8; 6]>),
}

/// Identifies the network namespace of this process. `None` without `/proc`.
pub fn network_namespace() -> Option<u64> {
    std::fs::metadata("/proc/self/ns/net")
        .ok()
        .map(|file| file.ino())
}

/// One end of a connection.
#[derive(Debug)]
pub struct Channel {
    /// tokio has no type for `SOCK_SEQPACKET`. Only the readiness of this one is used.
    socket: UnixStream,
    buffer: Vec<u8>,
}

impl Channel {
    /// Connects to the announcer at `path`, without waiting.
    ///
    /// # Errors
    /// Fails if no announcer listens there, or its backlog is full.
    pub fn connect(path: &Path) -> io::Result<Self> {
        let socket = Socket::new(Domain::UNIX, Type::SEQPACKET.nonblocking(), None)?;
        socket.connect(&SockAddr::unix(path)?)?;
        let channel = Self::new(UnixStream::from_std(socket.into())?);

        let hello = Request::Hello {
            namespace: network_namespace(),
        };
        channel.send(&hello, &[])?;
        Ok(channel)
    }

    pub(crate) fn new(socket: UnixStream) -> Self {
        Self {
            socket,
            buffer: vec![0; BYTES_MAX],
        }
    }

    /// Sends a message with at most [`DESCRIPTORS_MAX`] descriptors, without waiting.
    ///
    /// # Errors
    /// Fails if the other side has closed the connection, or its receive queue is full.
    pub fn send(&self, message: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
            return Err(io::ErrorKind::ArgumentListTooLong.into());
        }

        let json = serde_json::to_vec(message)?;
        let parts = [IoSlice::new(&json)];
        sendmsg(&self.socket, &parts, &mut control, SendFlags::NOSIGNAL)?;
        Ok(())
    }

    /// Waits for a message and its descriptors. Cancelling this loses no message.
    ///
    /// # Errors
    /// Fails if the other side has closed the connection, or the message is invalid.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<(T, Vec<OwnedFd>)> {
        let mut descriptors = Vec::new();
        let receive = || {
            let mut space =
                [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let parts = &mut [IoSliceMut::new(&mut self.buffer)];
            let received = recvmsg(&self.socket, parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
            for message in control.drain() {
                if let RecvAncillaryMessage::ScmRights(attached) = message {
                    descriptors.extend(attached);
                }
            }
            Ok(received.bytes)
        };

        match self.socket.async_io(Interest::READABLE, receive).await? {
            0 => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the connection was closed",
            )),
            length => Ok((serde_json::from_slice(&self.buffer[..length])?, descriptors)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{net::Ipv6Addr, os::fd::AsFd};

    use super::*;

    #[tokio::test]
    async fn the_largest_update_and_the_most_descriptors_arrive() {
        let (near, far) = Socket::pair(Domain::UNIX, Type::SEQPACKET.nonblocking(), None).unwrap();
        let [near, mut far] =
            [near, far].map(|end| Channel::new(UnixStream::from_std(end.into()).unwrap()));
        let all: BTreeSet<IpAddr> = (0..64)
            .map(|at| Ipv6Addr::from_bits(u128::MAX - at).into())
            .collect();
        let update = Update {
            watch: all.clone(),
            hold: all.clone(),
            probe: all.clone(),
            announce: all,
            timeout: TIMEOUT,
        };
        let request = Request::Update(update);
        let file = tempfile::tempfile().unwrap();
        near.send(&request, &[file.as_fd(); DESCRIPTORS_MAX])
            .unwrap();

        let (received, descriptors) = far.receive::<Request>().await.unwrap();
        assert_eq!((received, descriptors.len()), (request, DESCRIPTORS_MAX));
        drop(near);
        assert_eq!(
            far.receive::<Request>().await.unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
    }
}
