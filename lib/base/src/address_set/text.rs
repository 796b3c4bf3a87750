//! Sets of addresses as text, with a network in each line. A list can have a million lines, so the
//! loops are in this crate, which is optimised for speed.

use std::fmt::Write;

use super::{AddressSet, Builder};
use crate::{
    cidr::{BadCidr, Cidr},
    text_file,
};

/// The characters that begin a comment. FireHOL uses the first, and Spamhaus the second.
const COMMENT_STARTS: [u8; 2] = *b"#;";

/// Why a text is not a list of networks. The message is meant to follow the name of the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// A line has something other than one address or network.
    #[error("line {line}: {error}")]
    Invalid {
        /// The number of the line, from 1.
        line: usize,
        /// The error, with the content of the line.
        error: BadCidr,
    },
    /// The text ends within the length of a prefix, so that `/24` has become `/2`.
    #[error(
        "line {line}: the file seems to be cut off within {network}. Download it again, or end \
         the line if this network is meant"
    )]
    CutOff {
        /// The number of the line, from 1.
        line: usize,
        /// The network as it was read.
        network: Cidr,
    },
}

impl Builder {
    /// Adds a list from a user: one address or network in each line, with comments after `#` or
    /// `;`.
    ///
    /// # Errors
    /// Returns the first bad line.
    pub fn add_text(&mut self, text: &str) -> Result<(), LineError> {
        let mut last = None;
        for (line, content) in (1..).zip(text_file::lines(text)) {
            let mut bytes = content.bytes();
            let comment = bytes.position(|byte| COMMENT_STARTS.contains(&byte));
            let entry = content[..comment.unwrap_or(content.len())].trim();
            if entry.is_empty() {
                continue;
            }
            let network: Cidr = entry
                .parse()
                .map_err(|error| LineError::Invalid { line, error })?;
            self.add(network);
            last = Some((line, entry, network));
        }

        // A prefix that has lost a digit almost always leaves bits of the address beyond it.
        if let Some((line, entry, network)) = last
            && text.ends_with(entry)
            && AddressSet::from_iter([network]).networks().ne([network])
        {
            return Err(LineError::CutOff { line, network });
        }
        Ok(())
    }

    /// Adds whole lines of [`AddressSet::to_lines`].
    ///
    /// # Errors
    /// A line has anything but a network.
    pub fn add_lines(&mut self, lines: &str) -> Result<(), BadCidr> {
        for line in lines.split_terminator('\n') {
            self.add(line.parse()?);
        }
        Ok(())
    }
}

/// Returns the number of networks that end in this part of [`AddressSet::to_lines`].
pub fn count_lines(lines: &[u8]) -> usize {
    lines.iter().filter(|byte| **byte == b'\n').count()
}

impl AddressSet {
    /// Returns the [networks](Self::networks), each followed by a line feed.
    pub fn to_lines(&self) -> String {
        let mut lines = String::new();
        for network in self.networks() {
            let _ = writeln!(lines, "{network}");
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, String> {
        let mut builder = Builder::default();
        builder.add_text(text).map_err(|error| error.to_string())?;
        Ok(builder.build().to_lines())
    }

    #[test]
    fn comments_spaces_and_empty_lines_are_ignored() {
        let text = "; List\r\n#\r\n\r\n198.51.100.0/24 ; SBL1\r\n\t2001:db8::/32#ä\r\n192.0.2.1";
        let lines = "192.0.2.1/32\n198.51.100.0/24\n2001:db8::/32\n";
        assert_eq!(read(text).unwrap(), lines);

        let mut builder = Builder::default();
        builder.add_lines(lines).unwrap();
        assert_eq!(builder.build().to_lines(), lines);
    }

    #[test]
    fn a_bad_line_is_named() {
        for bad in [
            "192.0.2",
            "192.0.2.1 192.0.2.2",
            "192.0.2.0/33",
            "a.example",
        ] {
            let error = read(&format!("# List\n192.0.2.1\n{bad}\n")).unwrap_err();
            assert!(error.starts_with(&format!("line 3: {bad:?} is")), "{error}");
        }
    }

    #[test]
    fn a_text_that_ends_within_a_prefix_is_refused() {
        let error = read("192.0.2.0/24\n198.51.100.0/2").unwrap_err();
        assert!(error.starts_with("line 2: the file seems to be cut off"));
        assert_eq!(read("198.51.100.7/24\n").unwrap(), "198.51.100.0/24\n");
        assert_eq!(read("198.51.100.0/24").unwrap(), "198.51.100.0/24\n");
    }
}
