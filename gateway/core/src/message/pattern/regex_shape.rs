//! The key by which the router finds a regular expression: its literal beginning, its literal
//! segments, and the literal ends of one further segment. So `/repos/[^/]+/pulls` and
//! `/repos/[^/]+/issues` need one look-up together, like templates.

use std::cmp::Reverse;

use model::route::RegexSegment;

use super::PathRegex;

/// The positions of a regex's literals. Longer beginnings sort first, as in the precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RegexShape {
    /// The length of the literal beginning, in bytes.
    beginning_len: Reverse<u16>,
    /// Has a bit for each position of a literal segment.
    literal_segments: u16,
    partial: Option<PartialSegment>,
}

/// A segment with a literal head or tail, such as `v[0-9]+`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct PartialSegment {
    position: u8,
    head_len: u8,
    tail_len: u8,
}

/// The number of segments that a key can use.
const POSITIONS_MAX: usize = u16::BITS as usize;

impl RegexShape {
    pub(super) fn new(regex: &PathRegex) -> Self {
        let mut shape = Self {
            beginning_len: Reverse(u16::try_from(regex.prefix.len()).unwrap_or(u16::MAX)),
            literal_segments: 0,
            partial: None,
        };
        for (position, segment) in regex.segments.iter().take(POSITIONS_MAX).enumerate() {
            if segment.tail.is_none() {
                shape.literal_segments |= 1 << position;
            } else if let Some(partial) = PartialSegment::new(position, segment) {
                // Routes tend to differ at their end, so the last one is kept.
                shape.partial = Some(partial);
            }
        }
        shape
    }

    /// Returns the literals of a regex, in the order of [`Self::read_literals`].
    pub(super) fn literals(regex: &PathRegex) -> Vec<&str> {
        let mut literals = vec![&*regex.prefix];
        for segment in regex.segments.iter().take(POSITIONS_MAX) {
            if segment.tail.is_none() {
                literals.push(&segment.head);
            }
        }
        if let Some(partial) = Self::new(regex).partial {
            let RegexSegment { head, tail } = &regex.segments[usize::from(partial.position)];
            literals.extend([head, tail.as_deref().unwrap_or_default()]);
        }
        literals
    }

    /// Returns the length of the literal beginning, in bytes.
    pub fn beginning_len(self) -> usize {
        self.beginning_len.0.into()
    }

    /// Passes each part of a path that must equal a literal to `read`. `segment` returns the path's
    /// segment at a position. Returns `None` if the path is too short for this shape.
    #[inline]
    pub fn read_literals<'p>(
        self,
        path: &'p str,
        segment: impl Fn(usize) -> Option<&'p str>,
        mut read: impl FnMut(&str),
    ) -> Option<()> {
        read(path.get(..self.beginning_len())?);
        for position in 0..POSITIONS_MAX {
            if self.literal_segments & (1 << position) != 0 {
                read(segment(position)?);
            }
        }
        if let Some(partial) = self.partial {
            let text = segment(partial.position.into())?;
            read(text.get(..partial.head_len.into())?);
            read(text.get(text.len().checked_sub(partial.tail_len.into())?..)?);
        }
        Some(())
    }
}

impl PartialSegment {
    /// Returns `None` if the segment has no literal end, or one that is too long.
    fn new(position: usize, segment: &RegexSegment) -> Option<Self> {
        let partial = Self {
            position: position.try_into().ok()?,
            head_len: segment.head.len().try_into().ok()?,
            tail_len: segment.tail.as_ref()?.len().try_into().ok()?,
        };
        (partial.head_len > 0 || partial.tail_len > 0).then_some(partial)
    }
}
