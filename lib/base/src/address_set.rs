//! A set of IP addresses. Every check of an address against several networks uses it.
//!
//! The networks are merged into sorted spans. A table leads from the first bits of an address to a
//! few spans, because each step of a binary search in a large set would miss the CPU's caches. A
//! span takes about 9 bytes for IPv4, and 33 bytes for IPv6.

mod text;

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::LazyLock,
};

pub use self::text::{LineError, count_lines};
use crate::cidr::Cidr;

/// The minimum average number of spans in a bucket.
const SPANS_PER_BUCKET: usize = 4;

/// A set of IP addresses. Sets with the same addresses are equal, however their networks were
/// written.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct AddressSet {
    ipv4: Spans<u32>,
    ipv6: Spans<u128>,
}

/// Sorted spans that neither overlap nor touch.
#[derive(Clone, Default, PartialEq, Eq)]
struct Spans<N> {
    sorted: Box<[Span<N>]>,
    /// The number of leading bits of an address that select its bucket.
    bucket_bits: u32,
    /// The number of spans that end before each bucket, and then the number of all spans. Empty if
    /// the set is small.
    bucket_starts: Box<[u32]>,
}

/// Consecutive addresses of one family, as numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Span<N> {
    first: N,
    last: N,
}

/// Returns the addresses that only occur within a site or a machine: private (RFC 1918 and 4193),
/// shared (RFC 6598), link-local and loopback.
pub fn private_ranges() -> &'static AddressSet {
    static RANGES: LazyLock<AddressSet> = LazyLock::new(|| {
        let networks = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 fc00::/7 100.64.0.0/10 \
                        169.254.0.0/16 fe80::/10 127.0.0.0/8 ::1";
        let networks = networks.split(' ').map(str::parse::<Cidr>);
        networks.filter_map(Result::ok).collect()
    });
    &RANGES
}

impl AddressSet {
    /// Returns the set of the valid networks among these texts.
    pub fn parse_valid(texts: &[String]) -> Self {
        let networks = texts.iter().map(|text| text.parse::<Cidr>());
        networks.filter_map(Result::ok).collect()
    }

    /// True if the set has no address.
    pub fn is_empty(&self) -> bool {
        self.ipv4.sorted.is_empty() && self.ipv6.sorted.is_empty()
    }

    /// True if the set has the address. An IPv4 address mapped into IPv6 counts as the IPv4
    /// address.
    pub fn contains(&self, address: IpAddr) -> bool {
        match address.to_canonical() {
            IpAddr::V4(address) => self.ipv4.includes(Span::single(address.to_bits())),
            IpAddr::V6(address) => self.ipv6.includes(Span::single(address.to_bits())),
        }
    }

    /// True if the set has all addresses of the network.
    pub fn includes(&self, network: Cidr) -> bool {
        self.covers(&Self::from_iter([network]))
    }

    /// True if the set has all addresses of `other`.
    pub fn covers(&self, other: &Self) -> bool {
        other
            .ipv4
            .sorted
            .iter()
            .all(|span| self.ipv4.includes(*span))
            && other
                .ipv6
                .sorted
                .iter()
                .all(|span| self.ipv6.includes(*span))
    }

    /// True if both sets have an address in common. The cost grows with the size of `other`.
    pub fn overlaps(&self, other: &Self) -> bool {
        other
            .ipv4
            .sorted
            .iter()
            .any(|span| self.ipv4.overlaps(*span))
            || other
                .ipv6
                .sorted
                .iter()
                .any(|span| self.ipv6.overlaps(*span))
    }

    /// Returns the addresses of this set that `other` lacks.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        Self {
            ipv4: self.ipv4.without(&other.ipv4),
            ipv6: self.ipv6.without(&other.ipv6),
        }
    }

    /// True if `newer`, a later version of this set, has at most half its size, as after a download
    /// that was cut off.
    ///
    /// The size is the number of spans, so neither one huge network nor the way of writing networks
    /// decides. A span that partly stays, or is partly new, counts with that share.
    pub fn is_halved_in(&self, newer: &Self) -> bool {
        let kept = self.count_spans_within(newer);
        let added = newer.count_spans() - newer.count_spans_within(self);
        !self.is_empty() && kept + added <= self.count_spans() / 2.0
    }

    fn count_spans(&self) -> f64 {
        (self.ipv4.sorted.len() + self.ipv6.sorted.len()) as f64
    }

    fn count_spans_within(&self, other: &Self) -> f64 {
        self.ipv4.count_within(&other.ipv4) + self.ipv6.count_within(&other.ipv6)
    }

    /// Returns the memory that the addresses need.
    pub fn memory_bytes(&self) -> usize {
        self.ipv4.bytes() + self.ipv6.bytes()
    }

    /// Returns the fewest networks that have exactly these addresses, sorted, with IPv4 first.
    pub fn networks(&self) -> impl Iterator<Item = Cidr> {
        self.ipv4.networks().chain(self.ipv6.networks())
    }
}

impl FromIterator<Cidr> for AddressSet {
    fn from_iter<I: IntoIterator<Item = Cidr>>(networks: I) -> Self {
        let mut builder = Builder::default();
        for network in networks {
            builder.add(network);
        }
        builder.build()
    }
}

/// Collects networks in any order, for an [`AddressSet`].
#[derive(Default)]
pub struct Builder {
    ipv4: Vec<Span<u32>>,
    ipv6: Vec<Span<u128>>,
}

impl Builder {
    /// Adds a network. It may overlap with the others.
    pub fn add(&mut self, network: Cidr) {
        let bits = network.bits();
        match network.address() {
            IpAddr::V4(address) => self.ipv4.push(Span::around(address.to_bits(), bits)),
            IpAddr::V6(address) => self.ipv6.push(Span::around(address.to_bits(), bits)),
        }
    }

    /// Returns how many networks were added.
    pub fn count(&self) -> usize {
        self.ipv4.len() + self.ipv6.len()
    }

    /// Sorts and merges the networks.
    pub fn build(self) -> AddressSet {
        AddressSet {
            ipv4: Spans::merge(self.ipv4),
            ipv6: Spans::merge(self.ipv6),
        }
    }
}

/// Prints only the first networks, because a set can have a million.
impl fmt::Debug for AddressSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut networks = self.networks();
        let mut list = f.debug_list();
        list.entries(networks.by_ref().take(8).map(|network| network.to_string()));
        if networks.next().is_some() {
            return list.finish_non_exhaustive();
        }
        list.finish()
    }
}

/// The number of an address in one family. Arithmetic is done in `u128`.
trait Number: Copy + Ord + Into<u128> {
    const BITS: u32;

    /// Takes the lowest `BITS` bits.
    fn truncate(wide: u128) -> Self;

    fn to_address(self) -> IpAddr;
}

impl Number for u32 {
    const BITS: u32 = Self::BITS;

    #[expect(clippy::cast_possible_truncation, reason = "that is its purpose")]
    fn truncate(wide: u128) -> Self {
        wide as Self
    }

    fn to_address(self) -> IpAddr {
        Ipv4Addr::from_bits(self).into()
    }
}

impl Number for u128 {
    const BITS: u32 = Self::BITS;

    fn truncate(wide: u128) -> Self {
        wide
    }

    fn to_address(self) -> IpAddr {
        Ipv6Addr::from_bits(self).into()
    }
}

/// Returns a number whose lowest `count` bits are set.
fn low_bits(count: u32) -> u128 {
    u128::MAX.unbounded_shr(u128::BITS - count)
}

impl<N: Number> Span<N> {
    fn single(address: N) -> Self {
        Self {
            first: address,
            last: address,
        }
    }

    /// Returns the network that has this address and a prefix of this length.
    fn around(address: N, prefix_bits: u8) -> Self {
        let host = low_bits(N::BITS - u32::from(prefix_bits));
        Self {
            first: N::truncate(address.into() & !host),
            last: N::truncate(address.into() | host),
        }
    }

    /// Returns the number of addresses in both spans, which must overlap.
    fn count_shared(self, other: Self) -> f64 {
        let first: u128 = self.first.max(other.first).into();
        let last: u128 = self.last.min(other.last).into();
        (last - first) as f64 + 1.0
    }

    fn networks(self) -> impl Iterator<Item = Cidr> {
        let last: u128 = self.last.into();
        let mut next: Option<u128> = Some(self.first.into());
        std::iter::from_fn(move || {
            let first = next.filter(|first| *first <= last)?;
            let count = (last - first).checked_add(1);
            let fitting_bits = count.map_or(u128::BITS, u128::ilog2);
            let host_bits = fitting_bits.min(first.trailing_zeros());
            next = (first | low_bits(host_bits)).checked_add(1);
            let prefix_bits = u8::try_from(N::BITS - host_bits).ok()?;
            Cidr::new(N::truncate(first).to_address(), prefix_bits)
        })
    }
}

impl<N: Number> Spans<N> {
    fn merge(mut spans: Vec<Span<N>>) -> Self {
        spans.sort_unstable();
        spans.dedup_by(|span, kept| {
            let is_joined = span.first.into() <= kept.last.into().saturating_add(1);
            if is_joined {
                kept.last = kept.last.max(span.last);
            }
            is_joined
        });
        Self::new(spans)
    }

    /// Takes sorted spans that neither overlap nor touch.
    fn new(sorted: Vec<Span<N>>) -> Self {
        let bucket_count = sorted.len() / SPANS_PER_BUCKET;
        let bucket_bits = bucket_count.checked_ilog2().unwrap_or(0);
        let mut bucket_starts = Vec::new();
        if bucket_bits > 0 {
            bucket_starts = vec![0; (1 << bucket_bits) + 1];
            for span in &sorted {
                bucket_starts[Self::bucket_of(span.last, bucket_bits) + 1] += 1;
            }
            for bucket in 1..bucket_starts.len() {
                bucket_starts[bucket] += bucket_starts[bucket - 1];
            }
        }
        Self {
            sorted: sorted.into(),
            bucket_bits,
            bucket_starts: bucket_starts.into(),
        }
    }

    fn bucket_of(address: N, bits: u32) -> usize {
        address.into().unbounded_shr(N::BITS - bits) as usize
    }

    fn bytes(&self) -> usize {
        size_of_val(&*self.sorted) + size_of_val(&*self.bucket_starts)
    }

    /// Returns the spans that end at or after this address.
    fn reaching(&self, address: N) -> &[Span<N>] {
        let bucket = Self::bucket_of(address, self.bucket_bits);
        let candidates = match self.bucket_starts.get(bucket..) {
            Some(&[start, end, ..]) => start as usize..end as usize,
            _ => 0..self.sorted.len(),
        };
        let start = candidates.start;
        let earlier = self.sorted[candidates].partition_point(|span| span.last < address);
        &self.sorted[start + earlier..]
    }

    fn includes(&self, other: Span<N>) -> bool {
        let nearest = self.reaching(other.last).first();
        nearest.is_some_and(|span| span.first <= other.first)
    }

    fn overlaps(&self, other: Span<N>) -> bool {
        let nearest = self.reaching(other.first).first();
        nearest.is_some_and(|span| span.first <= other.last)
    }

    /// Counts each span with the share of its addresses that `other` has.
    fn count_within(&self, other: &Self) -> f64 {
        let mut count = 0.0;
        for &span in &self.sorted {
            let parts = other.reaching(span.first).iter();
            let parts = parts.take_while(|part| part.first <= span.last);
            let shared: f64 = parts.map(|part| span.count_shared(*part)).sum();
            count += shared / span.count_shared(span);
        }
        count
    }

    fn without(&self, other: &Self) -> Self {
        let mut kept = Vec::new();
        'spans: for &Span { mut first, last } in &self.sorted {
            let holes = other.reaching(first).iter();
            for hole in holes.take_while(|hole| hole.first <= last) {
                if first < hole.first {
                    let last = N::truncate(hole.first.into() - 1);
                    kept.push(Span { first, last });
                }
                if hole.last >= last {
                    continue 'spans;
                }
                first = N::truncate(hole.last.into() + 1);
            }
            kept.push(Span { first, last });
        }
        Self::new(kept)
    }

    fn networks(&self) -> impl Iterator<Item = Cidr> {
        self.sorted.iter().flat_map(|span| span.networks())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> AddressSet {
        let networks = text.split_whitespace();
        networks.map(|text| text.parse().unwrap()).collect()
    }

    fn print(set: &AddressSet) -> String {
        let networks = Vec::from_iter(set.networks().map(|network| network.to_string()));
        networks.join(" ")
    }

    #[test]
    fn networks_are_merged_sorted_and_without_host_bits() {
        for (written, merged) in [
            ("10.0.1.0/24 10.0.0.9/24 10.0.0.7", "10.0.0.0/23"),
            ("10.0.2.0/24 10.0.1.0/24", "10.0.1.0/24 10.0.2.0/24"),
            ("fd00::/8 ::ffff:10.0.0.1", "10.0.0.1/32 fd00::/8"),
            ("128.0.0.0/1 0.0.0.0/1 ::/1 8000::/1", "0.0.0.0/0 ::/0"),
            ("255.255.255.255 ::", "255.255.255.255/32 ::/128"),
            ("", ""),
        ] {
            assert_eq!(print(&set(written)), merged);
        }
    }

    #[test]
    fn the_families_are_separate_and_a_mapped_address_is_ipv4() {
        let has = |networks, address: &str| set(networks).contains(address.parse().unwrap());
        assert!(has("10.0.0.0/8", "::ffff:10.0.0.1"));
        assert!(!has("::/0", "::ffff:10.0.0.1"));
        assert!(!has("0.0.0.0/0", "::1"));
        assert!(has("::/0", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"));
    }

    #[test]
    fn a_set_is_halved_by_a_cut_but_not_by_a_refresh() {
        let four = "1.0.0.0/8 3.0.0.1 3.0.0.3 2001:db8::1";
        for (old, new, is_halved) in [
            (four, "1.0.0.0/8 3.0.0.1", true),
            (four, "1.0.0.0/8 5.0.0.1", true),
            (four, "", true),
            // The lines were neighbours, so the set has only one span.
            ("3.0.0.0/24", "3.0.0.0/26 3.0.0.64/27", true),
            ("::/0", "::/2", true),
            ("3.0.0.0/24", "3.0.0.0/25 3.0.0.128", false),
            ("3.0.0.0/24", "3.0.0.128/25 3.0.1.0/24", false),
            (four, four, false),
            (four, "3.0.0.1 3.0.0.3 2001:db8::1", false),
            (four, "5.0.0.1 5.0.0.3 5.0.0.5", false),
            (four, "0.0.0.0/6", false),
            ("", "", false),
        ] {
            assert_eq!(set(old).is_halved_in(&set(new)), is_halved, "{old}: {new}");
        }
    }

    #[test]
    fn a_large_set_finds_spans_within_and_across_its_buckets() {
        let scattered = (1..2_000_u32).map(|number| number.wrapping_mul(0x9e37_79b9));
        let addresses = Vec::from_iter(scattered.chain([0, u32::MAX]));
        let as_ipv4: fn(u32) -> IpAddr = |number| number.to_address();
        let as_ipv6: fn(u32) -> IpAddr = |number| (u128::from(number) << 96).to_address();
        for address in [as_ipv4, as_ipv6] {
            let mut networks = Vec::new();
            for (index, number) in addresses.iter().step_by(4).enumerate() {
                let bits = if index % 100 == 0 { 5 } else { 24 };
                networks.extend(Cidr::new(address(*number), bits));
            }
            let set = AddressSet::from_iter(networks.iter().copied());
            for &number in &addresses {
                let probe = address(number);
                let is_listed = networks.iter().any(|network| network.contains(probe));
                assert_eq!(set.contains(probe), is_listed, "{probe}");
            }
        }
    }

    /// Tries all pairs of subsets of the last six addresses of each family.
    #[test]
    fn each_operation_agrees_with_a_set_of_bits() {
        let last_ipv4: fn(u8) -> IpAddr = |back| (u32::MAX - u32::from(back)).to_address();
        let last_ipv6: fn(u8) -> IpAddr = |back| (u128::MAX - u128::from(back)).to_address();
        for address in [last_ipv4, last_ipv6] {
            let from_bits = |bits: u8| -> AddressSet {
                let members = (0..6).filter(|bit| bits & (1 << bit) != 0);
                members.map(|bit| Cidr::from(address(bit))).collect()
            };
            for left in 0..64 {
                let set = from_bits(left);
                assert_eq!(AddressSet::from_iter(set.networks()), set);
                for bit in 0..7 {
                    assert_eq!(set.contains(address(bit)), left & (1 << bit) != 0);
                }
                for right in 0..64 {
                    let other = from_bits(right);
                    assert_eq!(set.covers(&other), right & !left == 0);
                    assert_eq!(set.overlaps(&other), right & left != 0);
                    assert_eq!(set.without(&other), from_bits(left & !right));
                }
            }
        }
    }
}
