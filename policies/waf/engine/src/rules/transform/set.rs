//! Sets of transformations, and which of them can change a value.

use std::sync::LazyLock;

use super::{ByteSet, Transform};

/// A set of transformations, with a bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::rules) struct TransformSet(u32);

/// The transformations that can change any value, and the transformations that each byte triggers.
static TRIGGERED: LazyLock<(TransformSet, [TransformSet; 256])> = LazyLock::new(|| {
    let select = |is_wanted: &dyn Fn(ByteSet) -> bool| {
        let wanted = Transform::TRIGGERS
            .iter()
            .zip(0..)
            .filter(|(triggers, _)| is_wanted(**triggers));
        TransformSet(wanted.fold(0, |bits, (_, bit)| bits | 1 << bit))
    };
    let by_byte =
        |byte| select(&|triggers| u8::try_from(byte).is_ok_and(|byte| triggers.contains(byte)));
    (
        select(&|triggers| triggers == ByteSet::ALL),
        std::array::from_fn(by_byte),
    )
});

impl TransformSet {
    #[inline]
    pub(in crate::rules) fn from_transforms(transforms: &[Transform]) -> Self {
        const { assert!(Transform::COUNT <= 32) };
        Self(
            transforms
                .iter()
                .fold(0, |bits, transform| bits | 1 << *transform as u32),
        )
    }

    /// Returns the transformations that can change a value with these bytes.
    pub(in crate::rules) fn triggered_by(bytes: ByteSet) -> Self {
        let (always, by_byte) = &*TRIGGERED;
        let mut set = *always;
        bytes.for_each_byte(|byte| {
            set.0 |= by_byte.get(usize::from(byte)).map_or(0, |more| more.0);
        });
        set
    }

    pub(in crate::rules) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(in crate::rules) fn remove(&mut self, transform: Transform) {
        self.0 &= !Self::from_transforms(&[transform]).0;
    }

    #[inline]
    pub(in crate::rules) fn contains(self, transform: Transform) -> bool {
        self.intersects(Self::from_transforms(&[transform]))
    }

    #[inline]
    pub(in crate::rules) fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}
