//! Lookup tables indexed by byte.

/// Builds a 256-entry lookup table at compile time. A lookup avoids branches, which the CPU could
/// not predict on text.
macro_rules! byte_table {
    (|$byte:ident| $element:expr) => {{
        let mut $byte = 0_u8;
        let mut table = [$element; 256];
        // `for` loops are not allowed in constants.
        let mut rest: &mut [_] = &mut table;
        while let [slot, after @ ..] = rest {
            *slot = $element;
            $byte = $byte.wrapping_add(1);
            rest = after;
        }
        table
    }};
}
pub(crate) use byte_table;
