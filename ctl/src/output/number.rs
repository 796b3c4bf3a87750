//! Formats counts, percentages, latencies and sizes for people.

/// Formats a number with thousands separators.
pub(crate) fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.char_indices() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number with a noun whose plural ends in `s`: `1 key`, `2 keys`.
pub(crate) fn quantity(number: usize, noun: &str) -> String {
    let ending = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

/// Formats a fraction from 0 to 1 as a percentage.
pub(crate) fn share(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

/// Formats `part` as a percentage of `total`. Returns an empty string if `total` is 0.
pub(crate) fn part(part: u64, total: u64) -> String {
    if total == 0 {
        String::new()
    } else {
        share(part as f64 / total as f64)
    }
}

/// Formats a duration in milliseconds with two or three digits.
pub(crate) fn duration(ms: f64) -> String {
    match ms {
        ..10.0 => format!("{ms:.1} ms"),
        10.0..1_000.0 => format!("{ms:.0} ms"),
        _ => format!("{:.1} s", ms / 1_000.0),
    }
}

/// Formats a number of bytes with one decimal.
pub(crate) fn size(bytes: u64) -> String {
    let units = [
        (1_u64 << 40, "TiB"),
        (1 << 30, "GiB"),
        (1 << 20, "MiB"),
        (1 << 10, "KiB"),
    ];
    match units.iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{:.1} {name}", bytes as f64 / *unit as f64),
        None => format!("{bytes} B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quantity_of_one_is_singular() {
        let texts = [0, 1, 2].map(|number| quantity(number, "key"));
        assert_eq!(texts, ["0 keys", "1 key", "2 keys"]);
    }
}
