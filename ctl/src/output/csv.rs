//! Formats tables as CSV (RFC 4180), for spreadsheets and billing systems.

use crate::text::{join, sanitize};

/// Formats rows of cells. The first row has the headings. Lines end with LF alone, as tools such as
/// `cut` and `awk` expect.
pub(crate) fn text(rows: impl IntoIterator<Item = Vec<String>>) -> String {
    rows.into_iter()
        .map(|row| join(row.iter().map(|text| cell(text)), ",") + "\n")
        .collect()
}

fn cell(text: &str) -> String {
    // A spreadsheet would run some cells as formulas (CWE-1236). In some locales, it also begins a
    // new cell at each semicolon.
    let text = sanitize(text);
    let parts = text.split(';').map(|part| {
        if is_formula(part) {
            format!("'{part}")
        } else {
            part.to_owned()
        }
    });
    let text = join(parts, ";");
    if text.contains([',', ';', '"']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text
    }
}

fn is_formula(text: &str) -> bool {
    text.trim_start_matches([' ', '"'])
        .starts_with(['=', '+', '-', '@'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_becomes_a_formula_or_another_cell() {
        let row = ["acme", "", "a, \"b\"", "=1+1", " @x", "a;-1", "a\nb"].map(str::to_owned);
        assert_eq!(
            text([row.to_vec()]),
            "acme,,\"a, \"\"b\"\"\",'=1+1,' @x,\"a;'-1\",a\u{fffd}b\n"
        );
    }
}
