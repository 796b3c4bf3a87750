//! Tables with an element for each byte.

/// Computes an array with an element for each byte, at compile time. Looking an element up needs no
/// branch, which the processor could not predict in a text.
macro_rules! byte_table {
    (|$byte:ident| $element:expr) => {{
        let mut $byte = 0_u8;
        let mut table = [$element; 256];
        let mut rest: &mut [_] = &mut table;
        while let [slot, after @ ..] = rest {
            *slot = $element;
            ($byte, rest) = ($byte.wrapping_add(1), after);
        }
        table
    }};
}
pub(crate) use byte_table;
