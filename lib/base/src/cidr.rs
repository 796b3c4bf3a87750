//! IP address ranges such as `10.0.0.0/8` or `fd00::/8`.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

/// The length of the prefix of IPv4-mapped IPv6 addresses (RFC 4291, section 2.5.5.2).
const MAPPED_PREFIX_BITS: u8 = 96;
/// The maximum number of characters that an error quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// An IP address range. A single address is a range of one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cidr {
    address: IpAddr,
    /// The length of the prefix.
    bits: u8,
}

/// The string is not an IP address range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an IP address range. Write it like 10.0.0.0/8 or fd00::/8")]
pub struct BadCidr(pub String);

impl Cidr {
    /// The ranges of all IPv4 addresses, and of all IPv6 addresses.
    pub const ALL: [Self; 2] = [
        Self {
            address: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            bits: 0,
        },
        Self {
            address: IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            bits: 0,
        },
    ];

    /// Returns the range with a prefix of this length, or `None` if the address has fewer bits.
    pub fn new(address: IpAddr, bits: u8) -> Option<Self> {
        if bits > bits_of(address) {
            return None;
        }

        // Servers log IPv4 clients as `::ffff:10.0.0.1`, but `contains` compares them as IPv4.
        if address.to_canonical().is_ipv4() && bits >= MAPPED_PREFIX_BITS {
            return Some(Self {
                address: address.to_canonical(),
                bits: bits - MAPPED_PREFIX_BITS,
            });
        }
        Some(Self { address, bits })
    }

    /// Returns the address as it was written. It may have bits beyond the prefix.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Returns the length of the prefix.
    pub fn bits(&self) -> u8 {
        self.bits
    }

    /// True if the range contains all addresses of `other`.
    pub fn includes(&self, other: &Self) -> bool {
        self.bits <= other.bits && self.contains(other.address)
    }

    /// True if the range contains all addresses of `other`, and more.
    pub fn is_wider_than(&self, other: &Self) -> bool {
        self.bits < other.bits && self.contains(other.address)
    }

    /// True if the range contains the address. An IPv4 address mapped into IPv6 counts as the IPv4
    /// address.
    pub fn contains(&self, address: IpAddr) -> bool {
        // For a prefix of length 0, both shifts overflow to `None`, so every address matches.
        match (self.address, address.to_canonical()) {
            (IpAddr::V4(range), IpAddr::V4(address)) => {
                let shift = 32 - u32::from(self.bits);
                range.to_bits().checked_shr(shift) == address.to_bits().checked_shr(shift)
            }
            (IpAddr::V6(range), IpAddr::V6(address)) => {
                let shift = 128 - u32::from(self.bits);
                range.to_bits().checked_shr(shift) == address.to_bits().checked_shr(shift)
            }
            _ => false,
        }
    }
}

impl FromStr for Cidr {
    type Err = BadCidr;

    fn from_str(text: &str) -> Result<Self, BadCidr> {
        let bad = || BadCidr(text.chars().take(QUOTED_CHARS_MAX).collect());
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => (address, Some(bits)),
            None => (text, None),
        };

        let address: IpAddr = address.parse().map_err(|_| bad())?;
        let bits = bits.map_or(Ok(bits_of(address)), str::parse);
        Self::new(address, bits.map_err(|_| bad())?).ok_or_else(bad)
    }
}

impl From<IpAddr> for Cidr {
    fn from(address: IpAddr) -> Self {
        let address = address.to_canonical();
        Self {
            address,
            bits: bits_of(address),
        }
    }
}

fn bits_of(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.bits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_contains_only_its_own_addresses() {
        for (range, address, is_contained) in [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.0.0.0/8", "::ffff:10.0.0.1", true),
            ("::ffff:10.0.0.1", "10.0.0.1", true),
            ("::ffff:10.0.0.0/104", "10.1.0.1", true),
            ("::ffff:10.0.0.0/104", "11.0.0.1", false),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.2", false),
            ("0.0.0.0/0", "192.0.2.1", true),
            ("0.0.0.0/0", "::1", false),
            ("fd00::/8", "fdff::1", true),
            ("::/0", "fe80::1", true),
            ("fd00::/8", "fe00::1", false),
        ] {
            let range: Cidr = range.parse().unwrap();
            assert_eq!(
                range.contains(address.parse().unwrap()),
                is_contained,
                "{range} {address}"
            );
        }
        for bad in [
            "",
            "10.0.0.0/33",
            "10.0.0.0/-1",
            "fd00::/129",
            "a/8",
            "10.0.0.0/",
        ] {
            assert!(bad.parse::<Cidr>().is_err(), "{bad:?}");
        }
    }
}
