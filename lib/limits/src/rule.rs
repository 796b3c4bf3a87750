//! The definition of a limit: the number of requests, the window or calendar period, and which
//! nodes share it.

use crate::timeline::STEPS;

/// Which nodes share a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Scope {
    /// All nodes that reach each other. Each side of a partition has the whole limit, less the usage
    /// that it knows.
    #[default]
    Cluster,
    /// Each node has the full limit for itself.
    Node,
}

/// A limit per time window (aligned to the Unix epoch) or for one calendar period. This crate
/// identifies a calendar period only by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Rule {
    limit: u32,
    span: Span,
    scope: Scope,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Span {
    /// The length of the window in milliseconds.
    Window(u32),
    /// The number of the period.
    Period(u32),
}

/// The two scope bits of a packed rule: one above the limit, one above the window length.
const SCOPE_BIT_OF_LIMIT: u32 = 1 << 31;
const SCOPE_BIT_OF_WINDOW: u32 = 1 << 27;
/// The assumed length of a calendar period: a hundred years, which never ends in practice.
const PERIOD_US: u64 = 100 * 366 * 86_400_000_000;

impl Rule {
    /// The maximum limit, in requests.
    pub const LIMIT_MAX: u32 = 1 << 30;
    /// The maximum window, in milliseconds: one day.
    pub const WINDOW_MS_MAX: u32 = 86_400_000;
    /// The shortest window whose counts are kept through a restart, in milliseconds. A shorter
    /// window is over by the time a node is back.
    pub const LONG_WINDOW_MS_MIN: u32 = 10_000;
    /// The maximum of a [small](Self::is_small) limit, in requests.
    pub const SMALL_LIMIT_MAX: u32 = 16;
    /// The bits that [`Self::pack`] leaves unused in the second word.
    pub(crate) const FREE_BITS: u32 = !((SCOPE_BIT_OF_WINDOW << 1) - 1);

    /// Creates a limit for a time window that all nodes share. Returns `None` if a number is 0 or
    /// too large.
    pub fn new(limit: u32, window_ms: u32) -> Option<Self> {
        let fits = (1..=Self::LIMIT_MAX).contains(&limit) && (1..=Self::WINDOW_MS_MAX).contains(&window_ms);
        fits.then_some(Self { limit, span: Span::Window(window_ms), scope: Scope::Cluster })
    }

    /// Creates a limit for one calendar period that all nodes share. Returns `None` if a number is
    /// 0 or too large.
    ///
    /// Periods do not slide: usage of one period does not count in the next. Each period needs a
    /// key of its own.
    pub fn for_period(limit: u32, number: u32) -> Option<Self> {
        let fits = (1..=Self::LIMIT_MAX).contains(&limit) && (1..SCOPE_BIT_OF_WINDOW).contains(&number);
        fits.then_some(Self { limit, span: Span::Period(number), scope: Scope::Cluster })
    }

    /// Sets which nodes share the limit. Has no effect on calendar periods: all nodes share them.
    pub fn with_scope(self, scope: Scope) -> Self {
        match self.span {
            Span::Window(_) => Self { scope, ..self },
            Span::Period(_) => self,
        }
    }

    /// Returns the number of the calendar period, or `None` for a time window.
    pub fn period(self) -> Option<u32> {
        match self.span {
            Span::Window(_) => None,
            Span::Period(number) => Some(number),
        }
    }

    /// Returns the number of requests that may be admitted in a window or period.
    pub fn limit(self) -> u32 {
        self.limit
    }

    /// Returns the length of the window in milliseconds, or 0 for a calendar period.
    pub fn window_ms(self) -> u32 {
        match self.span {
            Span::Window(window_ms) => window_ms,
            Span::Period(_) => 0,
        }
    }

    /// True for a time window of at least [`Self::LONG_WINDOW_MS_MIN`].
    pub fn has_long_window(self) -> bool {
        self.window_ms() >= Self::LONG_WINDOW_MS_MIN
    }

    /// True for a time window with a limit of at most [`Self::SMALL_LIMIT_MAX`]. Each request then
    /// counts for exactly one window from its own time. With larger limits, it counts from the
    /// start of its thirtieth of the window.
    pub fn is_small(self) -> bool {
        self.limit <= Self::SMALL_LIMIT_MAX && self.period().is_none()
    }

    /// True if records carry the rule, because nodes without requests for the key need it too.
    pub(crate) fn is_in_records(self) -> bool {
        self.has_long_window() || self.is_small()
    }

    /// Returns which nodes share the limit.
    pub fn scope(self) -> Scope {
        self.scope
    }

    /// Returns the length of the window in microseconds. For a calendar period, this is practically
    /// infinite.
    pub(crate) fn window_us(self) -> u64 {
        match self.span {
            Span::Window(window_ms) => u64::from(window_ms) * 1_000,
            Span::Period(_) => PERIOD_US,
        }
    }

    /// Returns the time until the window ends, in microseconds. For a calendar period, this is
    /// practically infinite.
    pub fn remaining_us(self, now_us: u64) -> u64 {
        match self.span {
            Span::Window(_) => self.window_us() - now_us % self.window_us(),
            Span::Period(_) => PERIOD_US,
        }
    }

    /// Returns the number of the window at this time, and the step within it, which is below [`STEPS`].
    pub(crate) fn window(self, now_us: u64) -> (u32, u32) {
        if let Span::Period(number) = self.span {
            return (number, 0);
        }
        let length = self.window_us();
        // With windows of 1 ms, the number wraps around after 49 days. This is harmless, because a
        // window is only compared with its neighbours.
        #[expect(clippy::cast_possible_truncation, reason = "the number may wrap around")]
        let (number, step) = ((now_us / length) as u32, (now_us % length * u64::from(STEPS) / length) as u32);
        (number, step)
    }

    /// Returns the start of the step that comes `steps` after the step of `now_us`.
    pub(crate) fn step_start_us(self, now_us: u64, steps: u64) -> u64 {
        let (length, step) = (self.window_us(), u64::from(self.window(now_us).1) + steps);
        now_us - now_us % length + (step * length).div_ceil(STEPS.into())
    }

    /// Packs the rule into two words. The upper four bits of the second word are left free for
    /// flags.
    pub(crate) fn pack(self) -> [u32; 2] {
        let (limit_bit, span_bit, span) = match (self.span, self.scope) {
            (Span::Window(window_ms), Scope::Cluster) => (0, 0, window_ms),
            (Span::Window(window_ms), Scope::Node) => (0, SCOPE_BIT_OF_WINDOW, window_ms),
            (Span::Period(number), _) => (SCOPE_BIT_OF_LIMIT, SCOPE_BIT_OF_WINDOW, number),
        };
        [self.limit | limit_bit, span | span_bit]
    }

    /// Reads a packed rule and ignores the free bits. Returns `None` if the words contain no valid
    /// rule.
    pub(crate) fn unpack([limit, window]: [u32; 2]) -> Option<Self> {
        let window = window & !Self::FREE_BITS;
        let bits = (limit & SCOPE_BIT_OF_LIMIT != 0, window & SCOPE_BIT_OF_WINDOW != 0);
        let (limit, span) = (limit & !SCOPE_BIT_OF_LIMIT, window & !SCOPE_BIT_OF_WINDOW);
        let scope = match bits {
            // Version 0.2.0 sets the first bit for `on_partition: local`.
            (_, false) => Scope::Cluster,
            (false, true) => Scope::Node,
            (true, true) => return Self::for_period(limit, span),
        };
        Some(Self::new(limit, span)?.with_scope(scope))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_rule_survives_packing(
            limit in 1..=Rule::LIMIT_MAX,
            window_ms in 1..=Rule::WINDOW_MS_MAX,
            scope in prop::sample::select(vec![Scope::Cluster, Scope::Node]),
            other in any::<u32>(),
        ) {
            let rule = Rule::new(limit, window_ms).unwrap().with_scope(scope);
            let [limit, window] = rule.pack();
            prop_assert_eq!(window & Rule::FREE_BITS, 0);
            prop_assert_eq!(Rule::unpack([limit, window | other & Rule::FREE_BITS]), Some(rule));
            let period = Rule::for_period(rule.limit(), rule.window_ms()).unwrap();
            let [limit, number] = period.pack();
            prop_assert_eq!(Rule::unpack([limit, number | other & Rule::FREE_BITS]), Some(period.with_scope(scope)));
            prop_assert_eq!(period.period(), Some(rule.window_ms()));
        }
    }

    #[test]
    fn a_local_rule_of_an_older_node_is_a_rule_of_the_cluster() {
        assert_eq!(Rule::unpack([SCOPE_BIT_OF_LIMIT | 10, 1_000]), Rule::new(10, 1_000));
    }

    #[test]
    fn invalid_numbers_are_refused() {
        for (limit, window_ms) in [(0, 1), (1, 0), (Rule::LIMIT_MAX + 1, 1), (1, Rule::WINDOW_MS_MAX + 1)] {
            assert_eq!(Rule::new(limit, window_ms), None);
        }
        assert_eq!(Rule::unpack([0, 0]), None);
    }
}
