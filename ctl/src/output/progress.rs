//! A progress bar for uploads and downloads.

use std::io::{self, IsTerminal, Write};

use super::number;

/// The width of the bar in characters.
const WIDTH: u64 = 20;
/// Moves the cursor of a terminal to the start of its line, and clears the line.
const CLEAR_LINE: &str = "\r\x1b[K";

/// A line on standard error, only if that is a terminal. Dropping the bar clears the line.
pub(crate) struct ProgressBar {
    title: &'static str,
    done_bytes: u64,
    total_bytes: u64,
}

impl ProgressBar {
    /// Shows an empty bar.
    pub(crate) fn new(title: &'static str, total_bytes: u64) -> Self {
        let bar = Self {
            title,
            done_bytes: 0,
            total_bytes,
        };
        replace_line(&bar.text());
        bar
    }

    /// Counts bytes that were transferred.
    pub(crate) fn advance(&mut self, bytes: u64) {
        self.done_bytes += bytes;
        replace_line(&self.text());
    }

    fn text(&self) -> String {
        let filled = self.done_bytes * WIDTH / self.total_bytes.max(1);
        let bar = String::from_iter((0..WIDTH).map(|at| if at < filled { '#' } else { '-' }));
        let done = number::size(self.done_bytes);
        let total = number::size(self.total_bytes);
        format!("{} [{bar}] {done} of {total}", self.title)
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        replace_line("");
    }
}

fn replace_line(text: &str) {
    if io::stderr().is_terminal() {
        // The transfer does not depend on its bar.
        let _ = write!(io::stderr(), "{CLEAR_LINE}{text}");
    }
}
