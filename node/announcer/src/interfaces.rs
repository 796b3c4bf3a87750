//! The interfaces and addresses of this machine.

use std::{io, net::IpAddr};

use nix::{
    ifaddrs::getifaddrs,
    net::if_::InterfaceFlags,
    sys::socket::{LinkAddr, SockaddrStorage},
};

use crate::packet::Mac;

/// The hardware type of Ethernet, bridges, bonds, VLANs and veth pairs (`ARPHRD_ETHER`).
const ETHERNET: u16 = 1;

/// An Ethernet interface with a carrier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) name: String,
    pub(crate) index: u32,
    pub(crate) mac: Mac,
    /// The socket address with which a packet socket binds to the interface.
    pub(crate) link: LinkAddr,
}

/// The state of the machine at one moment.
#[derive(Debug, Default)]
pub(crate) struct Interfaces {
    usable: Vec<Interface>,
    ips: Vec<IpAddr>,
    macs: Vec<Mac>,
}

impl Interfaces {
    pub(crate) fn read() -> io::Result<Self> {
        let mut interfaces = Self::default();
        for entry in getifaddrs()? {
            let Some(address) = entry.address else {
                continue;
            };
            if let Some(link) = address.as_link_addr()
                && link.hatype() == ETHERNET
                && let Some(mac) = link.addr()
                && let Ok(index) = u32::try_from(link.ifindex())
            {
                interfaces.macs.push(mac);
                if is_usable(entry.flags) {
                    interfaces.usable.push(Interface {
                        name: entry.interface_name,
                        index,
                        mac,
                        link: *link,
                    });
                }
            }
            interfaces.ips.extend(ip_of(&address));
        }
        Ok(interfaces)
    }

    /// True if an interface of this machine has the MAC address.
    pub(crate) fn has_mac(&self, mac: Mac) -> bool {
        self.macs.contains(&mac)
    }

    /// True if an interface of this machine has the address.
    pub(crate) fn has_ip(&self, ip: IpAddr) -> bool {
        self.ips.contains(&ip)
    }

    /// Returns the interface with this index, if it can hold floating IPs.
    pub(crate) fn get(&self, index: u32) -> Option<&Interface> {
        self.usable
            .iter()
            .find(|interface| interface.index == index)
    }
}

/// True if the interface is up, has a carrier, and uses ARP.
fn is_usable(flags: InterfaceFlags) -> bool {
    flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING)
        && !flags.contains(InterfaceFlags::IFF_NOARP)
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = address.as_sockaddr_in().map(|address| address.ip().into());
    ipv4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
}
