//! The one spelling of a network, by which a block is stored and found.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

use base::cidr::{BadCidr, Cidr};
use serde::{Deserialize, Serialize};

/// A network without bits beyond its prefix. A single address is written without a prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network {
    address: IpAddr,
    /// The length of the prefix. It is at most the length of the address.
    bits: u8,
}

impl Network {
    fn new(address: IpAddr, bits: u8) -> Self {
        let address = match address {
            IpAddr::V4(address) => {
                let mask = !u32::MAX.unbounded_shr(bits.into());
                IpAddr::V4(Ipv4Addr::from_bits(address.to_bits() & mask))
            }
            IpAddr::V6(address) => {
                let mask = !u128::MAX.unbounded_shr(bits.into());
                IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & mask))
            }
        };
        Self { address, bits }
    }

    /// Returns this network and all that include it, the narrowest first.
    pub(super) fn with_wider(self) -> impl Iterator<Item = Self> {
        let lengths = (0..=self.bits).rev();
        lengths.map(move |bits| Self::new(self.address, bits))
    }

    /// Returns the same network as a [`Cidr`].
    pub fn cidr(self) -> Cidr {
        Cidr::new(self.address, self.bits).expect("the prefix fits the address")
    }
}

impl From<Cidr> for Network {
    fn from(cidr: Cidr) -> Self {
        Self::new(cidr.address(), cidr.bits())
    }
}

impl From<IpAddr> for Network {
    fn from(address: IpAddr) -> Self {
        Cidr::from(address).into()
    }
}

impl FromStr for Network {
    type Err = BadCidr;

    fn from_str(text: &str) -> Result<Self, BadCidr> {
        text.parse::<Cidr>().map(Self::from)
    }
}

impl TryFrom<String> for Network {
    type Error = BadCidr;

    fn try_from(text: String) -> Result<Self, BadCidr> {
        text.parse()
    }
}

impl From<Network> for String {
    fn from(network: Network) -> Self {
        network.to_string()
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::from(self.address) {
            write!(f, "{}", self.address)
        } else {
            write!(f, "{}/{}", self.address, self.bits)
        }
    }
}
