//! Adds and removes addresses, and looks up routes, by rtnetlink (`man 7 rtnetlink`).

use std::{io, net::IpAddr};

use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    address::{AddressAttribute, AddressCacheInfo, AddressFlags, AddressMessage},
    route::{RouteAttribute, RouteMessage, RouteType},
};
use rustix::{
    io::Errno,
    net::{self, RecvFlags, SendFlags, SocketFlags, SocketType},
};

/// The kernel removes an address that is not renewed for this long, in seconds.
const LIFETIME_S: u32 = 3;

/// Adds an address to the interface with this index, or renews its lifetime.
pub(crate) fn add(index: u32, ip: IpAddr) -> io::Result<()> {
    let mut message = address_message(index, ip);
    let mut lifetimes = AddressCacheInfo::default();
    lifetimes.ifa_valid = LIFETIME_S;
    // Linux would start connections from a preferred IPv6 address. They would break when it moves.
    lifetimes.ifa_preferred = if ip.is_ipv4() { LIFETIME_S } else { 0 };
    message
        .attributes
        .push(AddressAttribute::CacheInfo(lifetimes));
    if ip.is_ipv6() {
        // Duplicate address detection would take a second, and fail while the former holder
        // answers.
        message.attributes.push(AddressAttribute::Flags(
            AddressFlags::NoDad | AddressFlags::NoPrefixRoute,
        ));
    }

    request(
        RouteNetlinkMessage::NewAddress(message),
        NLM_F_CREATE | NLM_F_REPLACE,
    )?;
    Ok(())
}

/// Removes an address. It is no error if the address or the interface does not exist.
pub(crate) fn remove(index: u32, ip: IpAddr) -> io::Result<()> {
    let Err(error) = request(
        RouteNetlinkMessage::DelAddress(address_message(index, ip)),
        0,
    ) else {
        return Ok(());
    };
    match Errno::from_io_error(&error) {
        Some(Errno::ADDRNOTAVAIL | Errno::NODEV) => Ok(()),
        _ => Err(error),
    }
}

/// Returns the index of the interface through which the kernel reaches `ip` without a router. That
/// is `None` for the addresses of this machine, and for broadcast addresses.
pub(crate) fn on_link_interface(ip: IpAddr) -> Option<u32> {
    let mut query = RouteMessage::default();
    query.header.address_family = family(ip);
    query.header.destination_prefix_length = length_in_bits(ip);
    query
        .attributes
        .push(RouteAttribute::Destination(ip.into()));

    let response = request(RouteNetlinkMessage::GetRoute(query), 0).ok()?;
    let Some(RouteNetlinkMessage::NewRoute(route)) = response else {
        return None;
    };
    if route.header.kind != RouteType::Unicast {
        return None;
    }

    let mut index = None;
    for attribute in route.attributes {
        match attribute {
            RouteAttribute::Gateway(_) | RouteAttribute::Via(_) => return None,
            RouteAttribute::Oif(outgoing) => index = Some(outgoing),
            _ => {}
        }
    }
    index
}

fn family(ip: IpAddr) -> AddressFamily {
    if ip.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    }
}

fn length_in_bits(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

fn address_message(index: u32, ip: IpAddr) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(ip);
    message.header.prefix_len = length_in_bits(ip);
    message.header.index = index;
    message.attributes = vec![AddressAttribute::Local(ip), AddressAttribute::Address(ip)];
    message
}

/// Sends a request, and returns the first response, or `None` for an acknowledgement. The kernel
/// handles the request during the send.
fn request(message: RouteNetlinkMessage, flags: u16) -> io::Result<Option<RouteNetlinkMessage>> {
    let mut message = NetlinkMessage::from(message);
    message.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
    let mut request = Vec::new();
    message.emit(&mut request).map_err(io::Error::other)?;

    let socket = net::socket_with(
        net::AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        None,
    )?;
    net::send(&socket, &request, SendFlags::empty())?;

    let mut buffer = [0; 1024];
    let (length, _) = net::recv(&socket, &mut buffer[..], RecvFlags::DONTWAIT)?;
    let response = NetlinkMessage::deserialize(&buffer[..length]).map_err(io::Error::other)?;
    match response.payload {
        NetlinkPayload::InnerMessage(message) => Ok(Some(message)),
        NetlinkPayload::Error(error) if !error.is_ack() => Err(error.to_io()),
        _ => Ok(None),
    }
}
