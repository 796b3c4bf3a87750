//! A second copy of a large part of consumers, in *pages* that are compressed on their own. A query
//! about a few consumers unpacks only their pages.
//!
//! Why not only pages: older versions need the whole part, and a sum of all consumers reads it
//! faster.

use std::collections::BTreeSet;

use prost::Message;

use super::{InvalidSummary, Packed, columns::Callers, pack, unpack};
use crate::Counts;

/// The number of consumers in a page.
pub(super) const PAGE_CONSUMERS: usize = 512;
/// A part with at most this many consumers gets no pages.
pub(super) const UNPAGED_CONSUMERS_MAX: usize = 4 * PAGE_CONSUMERS;

/// The rows of the consumers from `first` until the `first` of the next page. The first page also
/// has all earlier names.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Page {
    #[prost(string, tag = "1")]
    first: String,
    #[prost(message, optional, tag = "2")]
    pub(super) callers: Option<Packed>,
}

/// Returns the index of a consumer's page.
fn find(pages: &[Page], consumer: &str) -> usize {
    let next = pages.partition_point(|page| page.first.as_str() <= consumer);
    next.saturating_sub(1)
}

/// Returns the pages for the part of a summary that ends at `to_s`, or none if the part is small.
pub(super) fn split(callers: &Callers, to_s: u64) -> Vec<Page> {
    if callers.consumers.len() <= UNPAGED_CONSUMERS_MAX {
        return Vec::new();
    }
    let routes: Vec<&str> = callers.routes.iter().collect();
    let consumers: Vec<&str> = callers.consumers.iter().collect();
    let mut pages = Vec::new();
    for first in consumers.iter().copied().step_by(PAGE_CONSUMERS) {
        pages.push(Page {
            first: first.to_owned(),
            callers: None,
        });
    }

    let mut contents = vec![Counts::default(); pages.len()];
    for (route, consumer, stats) in callers.rows(to_s) {
        let counts = &mut contents[find(&pages, consumers[consumer])];
        let route = counts.route_id(routes[route]);
        let consumer = counts.consumer_id(consumers[consumer]);
        counts.add_caller(route, consumer, &stats);
    }
    for (key, tally) in callers.failures.tally_rows::<4>() {
        let [.., consumer] = key;
        let counts = &mut contents[find(&pages, consumer)];
        let ids = key.map(|name| counts.key_id(name));
        counts.failures.row(ids).tally = tally;
    }

    for (page, counts) in pages.iter_mut().zip(&contents) {
        page.callers = Some(pack(&counts.callers_part(to_s)));
    }
    pages
}

/// Returns the rows of these consumers, for a summary that ends at `to_s`. `pages` is not empty.
pub(super) fn read(
    pages: &[Page],
    consumers: &BTreeSet<String>,
    to_s: u64,
) -> Result<Callers, InvalidSummary> {
    let indexes: BTreeSet<usize> = consumers.iter().map(|name| find(pages, name)).collect();
    let mut counts = Counts::default();
    for index in indexes {
        let callers = unpack(&pages[index].callers, true, "consumers", Callers::is_valid)?
            .ok_or(InvalidSummary::Damaged("consumers"))?;
        counts.add_callers(&callers, to_s, |_| true, |name| consumers.contains(name));
    }
    Ok(counts.callers_part(to_s))
}
