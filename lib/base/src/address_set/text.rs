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
/// An IPv4 prefix that has lost a digit is shorter than this, and real networks rarely are.
const USUAL_IPV4_BITS_MIN: u8 = 8;
/// The same for IPv6, where `/128` can become `/12`.
const USUAL_IPV6_BITS_MIN: u8 = 16;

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
    /// A line ends within the length of a prefix, so that `/24` has become `/2`.
    #[error(
        "line {line}: {network} seems to be cut off within its prefix. Download the file again. If \
         this huge network is meant, write it with its first address"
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
            if seems_cut_off(network) {
                return Err(LineError::CutOff { line, network });
            }
            self.add(network);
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

/// True if the prefix is very short and the address has bits beyond it. That is almost always so
/// after a prefix has lost a digit.
fn seems_cut_off(network: Cidr) -> bool {
    let usual_bits_min = if network.address().is_ipv4() {
        USUAL_IPV4_BITS_MIN
    } else {
        USUAL_IPV6_BITS_MIN
    };
    network.bits() < usual_bits_min && AddressSet::from_iter([network]).networks().ne([network])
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
    fn a_line_that_ends_within_a_prefix_is_refused() {
        for cut in [
            "193.9.0.0/2",
            "193.9.0.1/3",
            "2001:db8::/4",
            "2001:db8::1/12",
        ] {
            for rest in ["", "\n", " ; SBL1\r\n192.0.2.1\n"] {
                let error = read(&format!("192.0.2.0/24\n{cut}{rest}")).unwrap_err();
                let start = format!("line 2: {cut} seems to be cut off");
                assert!(error.starts_with(&start), "{error}");
            }
        }
    }

    #[test]
    fn an_exact_huge_network_and_an_inexact_usual_one_are_accepted() {
        for (text, lines) in [
            ("224.0.0.0/3", "224.0.0.0/3\n"),
            ("fc00::/7", "fc00::/7\n"),
            ("10.0.0.9/24", "10.0.0.0/24\n"),
            ("10.0.0.9/8", "10.0.0.0/8\n"),
            ("2001:db8::/16", "2001::/16\n"),
        ] {
            assert_eq!(read(text).unwrap(), lines);
        }
    }
}
