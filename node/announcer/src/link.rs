//! The socket for ARP or for neighbour discovery on one interface.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddrV6},
    os::fd::AsRawFd,
};

use floating::Packet;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::UdpSocket;

use crate::{
    filter,
    interfaces::Interface,
    packet::{self, ALL_NODES, ETHERTYPE_ARP, HOP_LIMIT, Mac},
};

/// Sends and reads the packets of one IP version on one interface.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) interface: Interface,
    pub(crate) is_ipv6: bool,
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

    pub(crate) fn send(&self, ip: IpAddr, packet: Packet) -> io::Result<()> {
        let socket = SockRef::from(&self.socket);
        let mac = self.interface.mac;
        let multicast = |(message, group): (Vec<u8>, _)| {
            socket.send_to(
                &message,
                &SocketAddrV6::new(group, 0, 0, self.interface.index).into(),
            )
        };
        let sent = match (ip, packet) {
            (IpAddr::V4(ip), Packet::Probe) => {
                socket.send(&packet::arp_request(mac, Ipv4Addr::UNSPECIFIED, ip))
            }
            (IpAddr::V4(ip), Packet::Announcement) => {
                socket.send(&packet::arp_request(mac, ip, ip))
            }
            (IpAddr::V6(ip), Packet::Probe) => multicast(packet::solicitation(mac, ip)),
            (IpAddr::V6(ip), Packet::Announcement) => {
                multicast((packet::advertisement(mac, ip), ALL_NODES))
            }
        };
        sent.map(drop)
    }

    /// Waits for a packet. Returns the address that its sender claims, if any.
    pub(crate) async fn receive(&self) -> Option<(IpAddr, Mac)> {
        let mut buffer = [0; 1500];
        // The socket reports once that its interface is down.
        let length = self.socket.recv(&mut buffer).await.ok()?;
        let read = if self.is_ipv6 {
            packet::read_advertisement
        } else {
            packet::read_arp
        };
        read(&buffer[..length])
    }
}
