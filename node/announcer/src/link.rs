//! The socket for ARP or for neighbour discovery on one interface.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6},
    os::fd::AsRawFd,
};

use floating::Packet;
use rustix::io::Errno;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::UdpSocket;

use crate::{
    filter,
    interfaces::Interface,
    packet::{self, ALL_NODES, ETHERTYPE_ARP, HOP_LIMIT, Mac},
};

const ETHERNET_MTU: usize = 1500;

/// Sends and reads the packets of one IP version on one interface.
#[derive(Debug)]
pub(crate) struct Link {
    interface: Interface,
    is_ipv6: bool,
    /// tokio has no type for raw sockets. They are read like UDP sockets.
    socket: UdpSocket,
}

/// Opens a socket for ARP frames. That needs `CAP_NET_RAW`.
pub(crate) fn arp_socket() -> io::Result<Socket> {
    let protocol = Protocol::from(i32::from(ETHERTYPE_ARP.to_be()));
    Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))
}

impl Link {
    pub(crate) fn open(interface: Interface, is_ipv6: bool) -> io::Result<Self> {
        let socket = if is_ipv6 {
            let socket = Socket::new(
                Domain::IPV6,
                Type::RAW.nonblocking(),
                Some(Protocol::ICMPV6),
            )?;
            socket.attach_filter(&filter::advertisements())?;
            socket.bind_device(Some(interface.name.as_bytes()))?;
            socket.set_multicast_hops_v6(HOP_LIMIT)?;
            socket.set_multicast_loop_v6(false)?;
            socket
        } else {
            let socket = arp_socket()?;
            socket.attach_filter(&filter::own_network(interface.index))?;
            nix::sys::socket::bind(socket.as_raw_fd(), &interface.link)?;
            socket
        };
        Ok(Self {
            interface,
            is_ipv6,
            socket: UdpSocket::from_std(socket.into())?,
        })
    }

    /// True if this link carries the packets about `ip` on `interface`.
    pub(crate) fn serves(&self, interface: &Interface, ip: IpAddr) -> bool {
        self.interface == *interface && self.is_ipv6 == ip.is_ipv6()
    }

    /// Sends a packet about `ip`, without waiting.
    pub(crate) fn send(&self, ip: IpAddr, packet: Packet) -> io::Result<()> {
        let socket = SockRef::from(&self.socket);
        let mac = self.interface.mac;
        let sent = match (ip, packet) {
            (IpAddr::V4(ip), Packet::Probe) => {
                socket.send(&packet::arp_request(mac, Ipv4Addr::UNSPECIFIED, ip))
            }
            (IpAddr::V4(ip), Packet::Announcement) => {
                socket.send(&packet::arp_request(mac, ip, ip))
            }
            (IpAddr::V6(ip), Packet::Probe) => {
                let (message, group) = packet::solicitation(mac, ip);
                self.multicast(&message, group)
            }
            (IpAddr::V6(ip), Packet::Announcement) => {
                self.multicast(&packet::advertisement(mac, ip), ALL_NODES)
            }
        };

        let Err(error) = sent else {
            return Ok(());
        };
        match Errno::from_io_error(&error) {
            // A full queue loses the packet like the network may. Later packets replace it.
            Some(Errno::NOBUFS | Errno::AGAIN) => Ok(()),
            _ => Err(error),
        }
    }

    fn multicast(&self, message: &[u8], group: Ipv6Addr) -> io::Result<usize> {
        let destination = SocketAddrV6::new(group, 0, 0, self.interface.index);
        SockRef::from(&self.socket).send_to(message, &destination.into())
    }

    /// Waits for a packet. Returns the address that its sender claims, if any.
    pub(crate) async fn receive(&self) -> Option<(IpAddr, Mac)> {
        let mut buffer = [0; ETHERNET_MTU];
        // An error means that the interface went down. It is reported only once, so ignoring it
        // does not cause a busy loop.
        let length = self.socket.recv(&mut buffer).await.ok()?;
        let received = &buffer[..length];
        if self.is_ipv6 {
            packet::read_advertisement(received)
        } else {
            packet::read_arp(received)
        }
    }
}
