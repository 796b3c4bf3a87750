//! ARP (RFC 826) and neighbour discovery (RFC 4861). ARP packets include their Ethernet header.
//! ICMPv6 messages have no IP header, and the kernel computes their checksum.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An Ethernet address.
pub type Mac = [u8; 6];

/// The EtherType of ARP.
pub(crate) const ETHERTYPE_ARP: u16 = 0x0806;
/// The ICMPv6 type of a neighbour advertisement.
pub(crate) const ADVERTISEMENT: u8 = 136;
/// The hop limit that shows that no router has forwarded a message (RFC 4861, section 7.1).
pub(crate) const HOP_LIMIT: u32 = 255;
/// The multicast group of all nodes on a link.
pub(crate) const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The EtherType, and then ARP for Ethernet and IPv4 with their address lengths.
const ARP_HEADER: [u8; 8] = [0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4];
/// The offset of the EtherType in a frame, after the two MAC addresses.
const ETHERTYPE_OFFSET: usize = 12;
/// The last 24 bits of an address complete this prefix to its solicited-node multicast group.
const SOLICITED_NODE_PREFIX: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
/// The length of an option of neighbour discovery is given in units of this size.
const OPTION_UNIT_BYTES: usize = 8;
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
const SOLICITATION: u8 = 135;
/// Makes the receivers of an advertisement replace the MAC address in their caches.
const OVERRIDE_FLAG: u8 = 0x20;
const BROADCAST_MAC: Mac = [0xff; 6];
const UNKNOWN_MAC: Mac = [0; 6];
const SOURCE_ADDRESS_OPTION: u8 = 1;
const TARGET_ADDRESS_OPTION: u8 = 2;

/// Returns a broadcast ARP request. It is a probe if `sender` is `0.0.0.0`, and an announcement if
/// `sender` is `target` (RFC 5227, sections 2.1.1 and 2.3).
pub fn arp_request(mac: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    [
        &BROADCAST_MAC[..],
        &mac,
        &ARP_HEADER,
        &[0, ARP_REQUEST],
        &mac,
        &sender.octets(),
        &UNKNOWN_MAC,
        &target.octets(),
    ]
    .concat()
}

/// Returns the address that the sender of an ARP packet uses, and its MAC address.
pub fn read_arp(frame: &[u8]) -> Option<(IpAddr, Mac)> {
    let body = frame.get(ETHERTYPE_OFFSET..)?.strip_prefix(&ARP_HEADER)?;
    let [0, ARP_REQUEST | ARP_REPLY, rest @ ..] = body else {
        return None;
    };
    let (mac, rest) = rest.split_first_chunk::<6>()?;
    let ip = IpAddr::from(*rest.first_chunk::<4>()?);
    (!ip.is_unspecified()).then_some((ip, *mac))
}

/// Returns a neighbour solicitation, and the multicast group to send it to (RFC 4861, section 4.3;
/// RFC 4291, section 2.7.1).
pub(crate) fn solicitation(mac: Mac, target: Ipv6Addr) -> (Vec<u8>, Ipv6Addr) {
    let group = SOLICITED_NODE_PREFIX.to_bits() | (target.to_bits() & 0xff_ffff);
    let header = [SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
    let message = [
        &header[..],
        &target.octets(),
        &[SOURCE_ADDRESS_OPTION, 1],
        &mac,
    ]
    .concat();
    (message, Ipv6Addr::from_bits(group))
}

/// Returns an unsolicited neighbour advertisement (RFC 4861, sections 4.4 and 7.2.6).
pub fn advertisement(mac: Mac, target: Ipv6Addr) -> Vec<u8> {
    // Type, code, two bytes of checksum, flags, and three reserved bytes.
    let header = [ADVERTISEMENT, 0, 0, 0, OVERRIDE_FLAG, 0, 0, 0];
    [
        &header[..],
        &target.octets(),
        &[TARGET_ADDRESS_OPTION, 1],
        &mac,
    ]
    .concat()
}

/// Returns the target of a neighbour advertisement, and its MAC address, or zeros if the message
/// has none (RFC 4861, section 7.1.2).
pub fn read_advertisement(message: &[u8]) -> Option<(IpAddr, Mac)> {
    let [ADVERTISEMENT, 0, _, _, _, _, _, _, rest @ ..] = message else {
        return None;
    };
    let (target, mut options) = rest.split_first_chunk::<16>()?;

    let mut mac = UNKNOWN_MAC;
    while !options.is_empty() {
        let units = usize::from(*options.get(1)?);
        if units == 0 {
            return None;
        }
        let option = options.split_off(..units * OPTION_UNIT_BYTES)?;
        if let [TARGET_ADDRESS_OPTION, 1, address @ ..] = option {
            mac = address.try_into().ok()?;
        }
    }
    Some((IpAddr::from(*target), mac))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: Mac = [2, 0, 0, 0, 0, 7];

    #[test]
    fn an_arp_announcement_claims_the_address_and_a_probe_does_not() {
        let ip = Ipv4Addr::new(192, 0, 2, 100);
        let announcement = arp_request(MAC, ip, ip);
        assert_eq!(
            (announcement.len(), read_arp(&announcement)),
            (42, Some((ip.into(), MAC)))
        );
        assert_eq!(read_arp(&announcement[..31]), None);
        assert_eq!(read_arp(&arp_request(MAC, Ipv4Addr::UNSPECIFIED, ip)), None);
    }

    #[test]
    fn an_advertisement_claims_the_address_unless_an_option_is_invalid() {
        let ip: Ipv6Addr = "2001:db8::1234:5678".parse().unwrap();
        let message = advertisement(MAC, ip);
        assert_eq!(read_advertisement(&message), Some((ip.into(), MAC)));
        assert_eq!(
            read_advertisement(&message[..24]),
            Some((ip.into(), [0; 6]))
        );
        assert_eq!(read_advertisement(&message[..31]), None);
        assert_eq!(
            read_advertisement(&[&message[..], &[9, 0, 0, 0, 0, 0, 0, 0]].concat()),
            None
        );

        let (question, group) = solicitation(MAC, ip);
        assert_eq!(
            (read_advertisement(&question), group.to_string()),
            (None, "ff02::1:ff34:5678".into())
        );
    }
}
