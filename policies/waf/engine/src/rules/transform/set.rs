//! Sets of transformations, and which of them can change a value.

use std::sync::LazyLock;

use super::{ByteSet, Transform};

/// A set of transformations, with a bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::rules) struct TransformSet(u32);

/// The transformations by their trigger bytes. A value without a trigger byte stays unchanged.
struct TriggerTable {
    /// The transformations that can change any value.
    always: TransformSet,
    by_byte: [TransformSet; 256],
}

static TRIGGERED: LazyLock<TriggerTable> = LazyLock::new(|| {
    let always = TransformSet::with_triggers(|triggers| triggers == ByteSet::ALL);
    let mut by_byte = [TransformSet::default(); 256];
    for (byte, set) in (0..=u8::MAX).zip(&mut by_byte) {
        *set = TransformSet::with_triggers(|triggers| triggers.contains(byte));
    }
    TriggerTable { always, by_byte }
});

impl TransformSet {
    /// Selects transformations by their trigger bytes.
    fn with_triggers(is_wanted: impl Fn(ByteSet) -> bool) -> Self {
        let mut bits = 0_u32;
        for (bit, triggers) in Transform::TRIGGERS.into_iter().enumerate() {
            if is_wanted(triggers) {
                bits |= 1 << bit;
            }
        }
        Self(bits)
    }

    #[inline]
    pub(in crate::rules) fn from_transforms(transforms: &[Transform]) -> Self {
        const { assert!(Transform::COUNT <= 32) };
        let mut bits = 0_u32;
        for transform in transforms {
            bits |= 1 << (*transform as u32);
        }
        Self(bits)
    }

    /// Returns the transformations that can change a value with these bytes.
    pub(in crate::rules) fn triggered_by(bytes: ByteSet) -> Self {
        let TriggerTable { always, by_byte } = &*TRIGGERED;
        let mut set = *always;
        bytes.for_each_byte(|byte| {
            set.0 |= by_byte
                .get(usize::from(byte))
                .map_or(0, |triggered| triggered.0);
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
