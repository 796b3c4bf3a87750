//! Transformations of values before they are compared: `t:urlDecodeUni,t:lowercase`.
//!
//! The results are the same as in ModSecurity 2, for which the Core Rule Set is written. Most
//! transformations read a long value in chunks, so that an inspection can yield between chunks.

mod decode;
mod escape;
mod set;
mod text;

use std::ops::Range;

pub(super) use self::set::TransformSet;
use super::{bytes::ByteSet, error::RuleError};
use crate::conversion::{self, Convert, slice};

const SPACES: ByteSet = ByteSet::from_const(b" \t\n\x0b\x0c\r");
const SPACES_AND_NBSP: ByteSet = SPACES.with(0xa0);

/// The time for a transformation, and for each special character that it handles, in nanoseconds.
const FIXED_COST: usize = 40;
const SPECIAL_BYTE_COST: usize = 16;
/// The minimum length of a value for which counting the special characters pays off.
const COUNTED_BYTES_MIN: usize = 64;

/// Declares the transformations. Each has a variant, its names in lower case, its trigger bytes,
/// and its function.
macro_rules! transforms {
    ($($variant:ident $names:pat, $triggers:expr, $convert:expr;)*) => {
        /// One transformation.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub(super) enum Transform {
            $($variant,)*
        }

        impl Transform {
            const COUNT: usize = [$(Self::$variant),*].len();
            #[cfg(test)]
            pub(super) const ALL: [Self; Self::COUNT] = [$(Self::$variant),*];

            fn find(name: &str) -> Option<Self> {
                match name {
                    $($names => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// The trigger bytes of each transformation. A value without any of them is unchanged.
            const TRIGGERS: [ByteSet; Self::COUNT] = [$($triggers),*];

            /// Returns the function that transforms a chunk of a value.
            pub(super) fn convert(self) -> Convert {
                match self {
                    $(Self::$variant => $convert,)*
                }
            }
        }
    };
}

transforms! {
    Lowercase "lowercase", ByteSet::range(b'A', b'Z'), text::lowercase;
    Uppercase "uppercase", ByteSet::range(b'a', b'z'), text::uppercase;
    UrlDecode "urldecode", ByteSet::from_const(b"%+"), decode::url::<false>;
    UrlDecodeUni "urldecodeuni", ByteSet::from_const(b"%+"), decode::url::<true>;
    UrlEncode "urlencode", ByteSet::ALL, decode::url_encode;
    HtmlEntityDecode "htmlentitydecode", ByteSet::from_const(b"&"), decode::html;
    JsDecode "jsdecode", ByteSet::from_const(b"\\"), escape::javascript;
    CssDecode "cssdecode", ByteSet::from_const(b"\\"), escape::css;
    EscapeSeqDecode "escapeseqdecode", ByteSet::from_const(b"\\"), escape::c;
    Utf8ToUnicode "utf8tounicode", ByteSet::range(0x80, 0xff), decode::utf8;
    Base64Decode "base64decode", ByteSet::ALL, decode::base64;
    Base64DecodeExt "base64decodeext", ByteSet::ALL, decode::base64_skipping_invalid;
    Base64Encode "base64encode", ByteSet::ALL, decode::base64_encode;
    HexDecode "hexdecode", ByteSet::ALL, decode::hex;
    HexEncode "hexencode", ByteSet::ALL, decode::hex_encode;
    SqlHexDecode "sqlhexdecode", ByteSet::from_const(b"xX"), decode::sql_hex;
    Sha1 "sha1", ByteSet::ALL, decode::sha1;
    Length "length", ByteSet::ALL, text::length;
    RemoveNulls "removenulls", ByteSet::from_const(b"\0"), text::remove_nulls;
    ReplaceNulls "replacenulls", ByteSet::from_const(b"\0"), text::replace_nulls;
    RemoveWhitespace "removewhitespace", SPACES_AND_NBSP, text::remove_spaces;
    CompressWhitespace "compresswhitespace", SPACES_AND_NBSP, text::compress_spaces;
    Trim "trim", SPACES, text::trim;
    TrimLeft "trimleft", SPACES, text::trim_start;
    TrimRight "trimright", SPACES, text::trim_end;
    ReplaceComments "replacecomments", ByteSet::from_const(b"/"), text::replace_comments;
    RemoveComments "removecomments", ByteSet::from_const(b"/<-#"), text::remove_comments;
    RemoveCommentsChar "removecommentschar", ByteSet::from_const(b"/*<-#"),
        text::remove_comment_delimiters;
    CommandLine "cmdline", text::COMMAND_LINE_TRIGGERS, text::command_line;
    NormalizePath "normalizepath" | "normalisepath", ByteSet::from_const(b"/."),
        text::normalize_path::<false>;
    NormalizePathWin "normalizepathwin" | "normalisepathwin", ByteSet::from_const(b"/.\\"),
        text::normalize_path::<true>;
}

impl Transform {
    pub(super) fn parse(name: &str) -> Result<Self, RuleError> {
        Self::find(&name.to_ascii_lowercase()).ok_or_else(|| {
            RuleError::unsupported(&format!("the transformation t:{name} is not supported"))
        })
    }

    /// Returns the changed value.
    pub(super) fn apply(self, value: &[u8]) -> Vec<u8> {
        conversion::run(self.convert(), value)
    }

    /// False if the transformation is a no-op for a value, although a trigger byte occurs. `bytes`
    /// is the set of bytes in the value.
    pub(super) fn may_change(self, value: &[u8], bytes: ByteSet) -> bool {
        let has_any = |special_bytes: &[u8]| bytes.intersects(ByteSet::from_const(special_bytes));
        match self {
            Self::ReplaceComments => has_any(b"*"),
            Self::RemoveCommentsChar => has_any(b"#*") || (has_any(b"-") && has_pair(value, b'-')),
            Self::CompressWhitespace => {
                has_any(b"\t\n\x0b\x0c\r\xa0") || (has_any(b" ") && has_pair(value, b' '))
            }
            Self::NormalizePath => has_any(b"/") || value == b".",
            Self::NormalizePathWin => has_any(b"/\\") || value == b".",
            _ => true,
        }
    }

    /// Estimates the time for transforming a value or a chunk of it, in nanoseconds.
    pub(super) fn cost(self, value: &[u8]) -> usize {
        if value.len() < COUNTED_BYTES_MIN {
            // Assume that every fourth byte is special.
            return FIXED_COST + value.len() * SPECIAL_BYTE_COST / 4;
        }

        let special_bytes: &[u8] = match self {
            Self::UrlDecode | Self::UrlDecodeUni => b"%",
            Self::HtmlEntityDecode => b"&",
            Self::JsDecode | Self::CssDecode | Self::EscapeSeqDecode => b"\\",
            Self::RemoveComments | Self::RemoveCommentsChar => b"/*<-#",
            Self::NormalizePath | Self::ReplaceComments => b"/",
            Self::NormalizePathWin => b"/\\",
            _ => b"",
        };
        let count: usize = special_bytes
            .iter()
            .map(|special| memchr::memchr_iter(*special, value).count())
            .sum();

        let byte_cost = match self {
            Self::Utf8ToUnicode => 5,
            Self::RemoveComments
            | Self::RemoveCommentsChar
            | Self::SqlHexDecode
            | Self::UrlEncode => 4,
            Self::CommandLine | Self::CompressWhitespace => 2,
            _ => 1,
        };
        FIXED_COST + value.len() * byte_cost + count * SPECIAL_BYTE_COST
    }

    /// Returns the minimum input length that can produce `output` bytes.
    pub(super) fn shortest_input(self, output: usize) -> usize {
        match self {
            Self::Base64Decode | Self::Base64DecodeExt => output * 4 / 3,
            Self::Base64Encode | Self::HexEncode | Self::Length | Self::Sha1 | Self::UrlEncode => 0,
            // `é` has two bytes, and becomes `%u00e9`.
            Self::Utf8ToUnicode => output / 3,
            _ => output,
        }
    }
}

/// Appends the result of a transformation that is too fast to need chunks.
fn append_whole(value: &[u8], result: &[u8], output: &mut Vec<u8>) -> usize {
    output.extend(result);
    value.len()
}

/// Replaces each byte of a chunk with a byte sequence.
#[inline]
fn map<R: IntoIterator<Item = u8>>(
    value: &[u8],
    chunk: Range<usize>,
    output: &mut Vec<u8>,
    change: impl Fn(u8) -> R,
) -> usize {
    let text = slice(value, chunk.clone());
    output.extend(text.iter().flat_map(|byte| change(*byte)));
    chunk.end
}

/// True if a byte occurs twice in a row.
fn has_pair(value: &[u8], byte: u8) -> bool {
    // Without branches, the compiler can vectorize the loop.
    let shifted = value.get(1..).unwrap_or_default();
    let mut has_pair = false;
    for (first, second) in value.iter().zip(shifted) {
        has_pair |= (*first == byte) & (*second == byte);
    }
    has_pair
}

#[cfg(test)]
mod tests;
