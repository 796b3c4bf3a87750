//! The part of a summary with its [`Bill`].

use prost::Message;

use super::{
    Summary,
    build::Dictionary,
    columns::{Callers, StringColumn, clear_if_all_zero, total_length, value_at},
};
use crate::{
    Bill, BillCounts, BillQuery, BillRow,
    names::{NONE_ID, UNKNOWN},
};

/// The columns for a [`Bill`]. The rows of a consumer follow each other.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct BillPart {
    #[prost(message, required, tag = "1")]
    consumers: StringColumn,
    /// The number of rows of each consumer.
    #[prost(uint32, repeated, tag = "2")]
    lengths: Vec<u32>,
    /// The routes, and the combinations of groups.
    #[prost(message, required, tag = "3")]
    names: StringColumn,
    /// The position of each row's groups in `names`.
    #[prost(uint32, repeated, tag = "4")]
    groups: Vec<u32>,
    /// The position of each row's route in `names`.
    #[prost(uint32, repeated, tag = "5")]
    routes: Vec<u32>,
    #[prost(uint64, repeated, tag = "6")]
    admitted: Vec<u64>,
    #[prost(uint64, repeated, tag = "7")]
    refused: Vec<u64>,
    #[prost(uint64, repeated, tag = "8")]
    failed: Vec<u64>,
    #[prost(uint64, repeated, tag = "9")]
    abandoned: Vec<u64>,
    #[prost(bool, tag = "10")]
    is_incomplete: bool,
}

impl BillPart {
    pub(super) fn new(bill: &Bill) -> Self {
        let mut part = Self {
            is_incomplete: bill.is_incomplete,
            ..Self::default()
        };
        let mut names = Dictionary::default();
        let mut last_consumer = None;
        for row in bill.rows() {
            if last_consumer != Some(row.consumer) {
                last_consumer = Some(row.consumer);
                part.consumers.push(row.consumer);
                part.lengths.push(0);
            }
            if let Some(length) = part.lengths.last_mut() {
                *length += 1;
            }
            part.groups.push(names.intern(row.groups));
            part.routes.push(names.intern(row.route));
            part.admitted.push(row.counts.admitted);
            part.refused.push(row.counts.refused);
            part.failed.push(row.counts.failed);
            part.abandoned.push(row.counts.abandoned);
        }

        part.names = names.column;
        for column in [&mut part.refused, &mut part.failed, &mut part.abandoned] {
            clear_if_all_zero(column);
        }
        part
    }

    /// Returns the stand-in for a bill that is damaged or too large.
    pub(super) fn incomplete() -> Self {
        Self {
            is_incomplete: true,
            ..Self::default()
        }
    }

    /// Returns the bill of a summary from version 0.4.0 or older. It knows no groups, and has
    /// counted abandoned requests as admitted.
    pub(super) fn from_callers(callers: &Callers) -> Self {
        let routes: Vec<&str> = callers.routes.iter().collect();
        let consumers: Vec<&str> = callers.consumers.iter().collect();
        let mut bill = Bill::default();
        for (route, consumer, stats) in callers.rows(0) {
            let tally = stats.tally;
            let not_admitted = tally.refused.saturating_add(tally.failed);
            bill.add_row(&BillRow {
                consumer: consumers[consumer],
                groups: UNKNOWN,
                route: routes[route],
                counts: BillCounts {
                    admitted: tally.requests.saturating_sub(not_admitted),
                    refused: tally.refused,
                    failed: tally.failed,
                    abandoned: 0,
                },
            });
        }
        Self::new(&bill)
    }

    fn counts(&self, row: usize) -> BillCounts {
        BillCounts {
            admitted: value_at(&self.admitted, row),
            refused: value_at(&self.refused, row),
            failed: value_at(&self.failed, row),
            abandoned: value_at(&self.abandoned, row),
        }
    }

    pub(super) fn is_valid(&self) -> bool {
        self.consumers.is_valid()
            // A consumer can have any number of groups.
            && self.names.is_valid_up_to(u32::MAX)
            && self.lengths.len() == self.consumers.len()
            && total_length(&self.lengths) == self.routes.len() as u64
            && self.groups.len() == self.routes.len()
            && self.names.has_positions(&self.groups)
            && self.names.has_positions(&self.routes)
    }
}

impl Summary {
    /// Replaces the bill by an empty one that says that requests are missing.
    #[must_use]
    pub fn with_lost_bill(self) -> Self {
        Self {
            bill: Some(BillPart::incomplete()),
            ..self
        }
    }

    /// Makes the bill say that requests are missing, and keeps its rows.
    #[must_use]
    pub fn with_incomplete_bill(mut self) -> Self {
        self.bill.get_or_insert_default().is_incomplete = true;
        self
    }

    /// True if the summary has a bill in which requests are missing.
    #[must_use]
    pub fn has_incomplete_bill(&self) -> bool {
        self.bill.as_ref().is_some_and(|bill| bill.is_incomplete)
    }
}

impl Bill {
    /// Adds the rows of a summary that the query selects, and whose routes are wanted. The summary
    /// needs [`Parts::bill`](crate::Parts::bill).
    pub fn add(&mut self, summary: &Summary, query: &BillQuery, is_wanted: impl Fn(&str) -> bool) {
        let Some(part) = &summary.bill else {
            return;
        };
        self.is_incomplete |= part.is_incomplete;
        let ids = self.names.intern_all(part.names.iter());
        let id_if = |is_kept: bool, position: u32| {
            if is_kept {
                ids[position as usize]
            } else {
                NONE_ID
            }
        };
        let wanted: Vec<bool> = part.names.iter().map(is_wanted).collect();

        let mut end = 0;
        for (consumer, length) in part.consumers.iter().zip(&part.lengths) {
            let rows = end..end + *length as usize;
            end = rows.end;
            if !query.includes(consumer) {
                continue;
            }

            let consumer = self.names.intern(consumer);
            for row in rows.filter(|row| wanted[part.routes[*row] as usize]) {
                let groups = id_if(query.is_by_group, part.groups[row]);
                let route = id_if(query.is_by_route, part.routes[row]);
                self.add_by_ids([consumer, groups, route], &part.counts(row));
            }
        }
    }
}
