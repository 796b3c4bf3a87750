//! Socket filters in classic BPF (`Documentation/networking/filter.rst` of Linux). On TCP and
//! ICMPv6 sockets, offset 0 is the first byte after the IP header.

use std::net::IpAddr;

use socket2::SockFilter;

use crate::packet::{ADVERTISEMENT, HOP_LIMIT};

/// The offset of the IP header (`SKF_NET_OFF`).
const IP_HEADER: u32 = 0xfff0_0000;
/// The offsets of the packet's type and interface (`SKF_AD_PKTTYPE`, `SKF_AD_IFINDEX`).
const PACKET_TYPE: u32 = 0xffff_f004;
const INTERFACE: u32 = 0xffff_f008;
/// The type of a packet for another machine, or for an unknown VLAN (`PACKET_OTHERHOST`).
const OTHER_HOST: u32 = 3;

// The opcodes.
const LOAD_WORD: u16 = 0x20;
const LOAD_BYTE: u16 = 0x30;
const AND: u16 = 0x54;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;

const DROP: SockFilter = SockFilter::new(RETURN, 0, 0, 0);
const ACCEPT: SockFilter = SockFilter::new(RETURN, 0, 0, u32::MAX);
/// The offset of the hop limit in the IPv6 header.
const IPV6_HOP_LIMIT: u32 = 7;
/// The bits of the IP header's first byte that hold the version.
const IP_VERSION_MASK: u32 = 0xf0;
const IP_VERSION_4: u32 = 0x40;
const IP_VERSION_6: u32 = 0x60;
/// The offsets of the destination address in the IP header.
const IPV4_DESTINATION: u32 = 16;
const IPV6_DESTINATION: u32 = 24;
/// The offset of the message type in the ICMPv6 header.
const ICMPV6_TYPE: u32 = 0;
/// The offset of the flags in the TCP header.
const TCP_FLAGS: u32 = 13;
const SYN: u32 = 0x02;
const ACK: u32 = 0x10;

fn statement(code: u16, operand: u32) -> SockFilter {
    SockFilter::new(code, 0, 0, operand)
}

/// Skips `count` instructions if the accumulator equals `value`.
fn skip_if(value: u32, count: u8) -> SockFilter {
    SockFilter::new(JUMP_IF_EQUAL, count, 0, value)
}

/// Skips `count` instructions unless the accumulator equals `value`.
fn skip_unless(value: u32, count: u8) -> SockFilter {
    SockFilter::new(JUMP_IF_EQUAL, 0, count, value)
}

/// Returns a filter for a TCP listener. It drops the SYNs to these addresses, and nothing else.
pub(crate) fn drop_syns(addresses: impl Iterator<Item = IpAddr>) -> Vec<SockFilter> {
    let mut program = vec![
        statement(LOAD_BYTE, TCP_FLAGS),
        statement(AND, SYN | ACK),
        skip_if(SYN, 1),
        ACCEPT,
    ];
    for address in addresses {
        let (version, destination_offset, octets) = match address {
            IpAddr::V4(address) => (IP_VERSION_4, IPV4_DESTINATION, address.octets().to_vec()),
            IpAddr::V6(address) => (IP_VERSION_6, IPV6_DESTINATION, address.octets().to_vec()),
        };

        // A mismatch skips to the next address, past two instructions for each remaining 32-bit
        // word, and past the drop.
        let mut to_skip = if address.is_ipv4() { 3 } else { 9 };
        program.extend([
            statement(LOAD_BYTE, IP_HEADER),
            statement(AND, IP_VERSION_MASK),
            skip_unless(version, to_skip),
        ]);

        let (words, _) = octets.as_chunks::<4>();
        for (word, offset) in words.iter().zip((destination_offset..).step_by(4)) {
            to_skip -= 2;
            program.extend([
                statement(LOAD_WORD, IP_HEADER + offset),
                skip_unless(u32::from_be_bytes(*word), to_skip),
            ]);
        }
        program.push(DROP);
    }
    program.push(ACCEPT);
    program
}

/// Returns a filter for a raw ICMPv6 socket. It accepts only neighbour advertisements from this
/// link.
pub(crate) fn advertisements() -> [SockFilter; 6] {
    [
        statement(LOAD_BYTE, ICMPV6_TYPE),
        skip_unless(ADVERTISEMENT.into(), 3),
        statement(LOAD_BYTE, IP_HEADER + IPV6_HOP_LIMIT),
        skip_unless(HOP_LIMIT, 1),
        ACCEPT,
        DROP,
    ]
}

/// Returns a filter for a packet socket on the interface with this index. It drops the frames of
/// the VLANs on that interface, in which the same address belongs to another network.
pub(crate) fn own_network(index: u32) -> [SockFilter; 6] {
    [
        statement(LOAD_WORD, PACKET_TYPE),
        skip_if(OTHER_HOST, 3),
        statement(LOAD_WORD, INTERFACE),
        skip_unless(index, 1),
        ACCEPT,
        DROP,
    ]
}
