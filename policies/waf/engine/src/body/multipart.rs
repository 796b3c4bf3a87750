//! Multipart bodies (RFC 7578 and RFC 2046).
//!
//! Parsers tolerate different errors, and attackers hide values in the differences. So anything
//! that browsers and HTTP libraries don't send is an error.

use base64::{Engine, engine::general_purpose::STANDARD};
use memchr::memmem;

use super::media_type::{MediaType, is_token};
use crate::{
    arguments::Arguments,
    escapes::decode_path,
    request::{Body, File},
    unclear::Unclear,
    yielding::{YieldPoints, yield_now},
};

/// The maximum length of a boundary.
const BOUNDARY_BYTES_MAX: usize = 70;
/// The maximum size of a part's headers, in bytes. The part's name is copied for each header.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// The number of bytes that are searched for a boundary without yielding.
const SEARCH_BYTES: usize = 32 << 10;
/// The maximum number of headers of a part.
const HEADERS_MAX: usize = 16;
/// The maximum number of parameters of `Content-Disposition`.
const PARAMETERS_MAX: usize = 8;
/// The length of `\r\n\r\n`, which ends the headers of a part.
const HEAD_END_BYTES: usize = 4;
/// The length of the two line breaks around a delimiter.
const DELIMITER_LINE_BREAK_BYTES: usize = 4;

const MISPLACED_BOUNDARY: Unclear = Unclear::Malformed("its body has a misplaced boundary");
const MALFORMED_HEADER: Unclear = Unclear::Malformed("a part of its body has a malformed header");
const TWO_NAMES: Unclear = Unclear::Malformed("a part of its body has two names");

/// Collects the parts of a body: fields become arguments, and files are listed.
#[derive(Debug)]
pub(super) struct Parts<'a> {
    pub(super) arguments: &'a mut Arguments,
    pub(super) body: &'a mut Body,
    /// The number of bytes that may still be read. The content of files doesn't count.
    pub(super) bytes_left: usize,
}

impl Parts<'_> {
    /// Reads a body. Returns `false` if it has more than `bytes_left` bytes. With `is_truncated`,
    /// `raw` is only the beginning of the body, and may end anywhere.
    pub(super) async fn read(
        mut self,
        raw: &[u8],
        boundary: &str,
        is_truncated: bool,
    ) -> Result<bool, Unclear> {
        if !(1..=BOUNDARY_BYTES_MAX).contains(&boundary.len()) {
            return Err(Unclear::Malformed("its multipart body has no boundary"));
        }

        let delimiter = [b"--", boundary.as_bytes()].concat();
        let finder = memmem::Finder::new(&delimiter);
        let mut rest = raw.strip_prefix(&*delimiter).ok_or(MISPLACED_BOUNDARY)?;
        let mut yielding = YieldPoints::default();
        loop {
            yielding.reach(raw.len() - rest.len()).await;
            // The body was cut too soon after a delimiter to tell whether another part follows.
            if is_truncated && rest.len() < b"--\r\n".len() {
                return Ok(true);
            }
            if let Some(epilogue) = rest.strip_prefix(b"--") {
                return match epilogue {
                    b"" | b"\r\n" => Ok(true),
                    _ => Err(Unclear::Malformed("its body continues after its end")),
                };
            }

            let remaining_parts = rest.strip_prefix(b"\r\n").ok_or(MISPLACED_BOUNDARY)?;
            // Each occurrence counts, because some parsers accept a boundary anywhere.
            let Some(end) = find_delimiter(&finder, remaining_parts).await else {
                if !is_truncated {
                    return Err(Unclear::Malformed("its multipart body has no end"));
                }
                return match split_part(remaining_parts) {
                    // The body was cut within the headers of this part.
                    Err(MALFORMED_HEADER) => Ok(true),
                    // No boundary follows this part, so none is counted.
                    _ => self.read_part(remaining_parts, 0).await,
                };
            };

            let part = remaining_parts
                .get(..end)
                .and_then(|part| part.strip_suffix(b"\r\n"))
                .ok_or(MISPLACED_BOUNDARY)?;
            let boundary_len = delimiter.len() + DELIMITER_LINE_BREAK_BYTES;
            let is_within_limit = self.read_part(part, boundary_len).await?;
            if !is_within_limit {
                return Ok(false);
            }
            rest = remaining_parts
                .get(end + delimiter.len()..)
                .unwrap_or_default();
        }
    }

    /// Reads a part, whose boundary takes `boundary_len` bytes. Returns `false` if it doesn't fit.
    async fn read_part(&mut self, raw: &[u8], boundary_len: usize) -> Result<bool, Unclear> {
        let (head, content) = split_part(raw)?;
        let overhead = boundary_len + raw.len() - content.len();
        let Some(bytes_left) = self.bytes_left.checked_sub(overhead) else {
            return Ok(false);
        };
        self.bytes_left = bytes_left;

        let lines = read_head(head)?;
        let PartHead {
            disposition,
            is_text,
        } = interpret_headers(&lines)?;
        let name = disposition.name.unwrap_or_default().into_bytes();
        for (header, value) in lines {
            let counted_name = self.arguments.count_name(&name)?;
            self.body
                .part_headers
                .push(counted_name, format!("{header}: {value}").as_bytes());
        }

        // Some frameworks also read unnamed parts, and multipart types other than `form-data`.
        let is_file = disposition.file.is_some() || (name.is_empty() && !is_text);
        let mut is_within_limit = true;
        if !is_file || disposition.may_be_field {
            let inspected = content.get(..bytes_left).unwrap_or(content);
            self.bytes_left -= inspected.len();
            is_within_limit = inspected.len() == content.len();
            self.arguments.add_field(&name, inspected).await?;
        }
        if is_file {
            // A file counts toward the limit of arguments.
            self.arguments.count()?;
            self.body.files.push(File {
                field: name,
                name: disposition.file.unwrap_or_default().into(),
                len: content.len(),
            });
        }
        Ok(is_within_limit)
    }
}

/// Returns the position of the next delimiter. Yields within large files.
async fn find_delimiter(delimiter: &memmem::Finder<'_>, text: &[u8]) -> Option<usize> {
    for start in (0..text.len()).step_by(SEARCH_BYTES) {
        // The windows overlap, so that a delimiter on their border is found.
        let end = text
            .len()
            .min(start + SEARCH_BYTES + delimiter.needle().len());
        if let Some(offset) = delimiter.find(text.get(start..end)?) {
            return Some(start + offset);
        }
        yield_now().await;
    }
    None
}

/// The parsed headers of a part.
#[derive(Debug)]
struct PartHead {
    disposition: Disposition,
    /// True if the part has no `Content-Type`, or one that begins with `text/`.
    is_text: bool,
}

/// The parsed `Content-Disposition` of a part.
#[derive(Debug, Default)]
struct Disposition {
    /// The name of the form field.
    name: Option<String>,
    /// The file name, from `filename` or `filename*`.
    file: Option<String>,
    /// True if only some parsers treat the part as a file.
    may_be_field: bool,
}

/// Returns the headers and the content of a part.
fn split_part(part: &[u8]) -> Result<(&[u8], &[u8]), Unclear> {
    // A part without headers begins with an empty line.
    if let Some(content) = part.strip_prefix(b"\r\n") {
        return Ok((&[], content));
    }
    let search_window = part.get(..HEAD_BYTES_MAX + HEAD_END_BYTES);
    match memmem::find(search_window.unwrap_or(part), b"\r\n\r\n") {
        Some(end) => Ok((
            part.get(..end).unwrap_or_default(),
            part.get(end + HEAD_END_BYTES..).unwrap_or_default(),
        )),
        None if search_window.is_some() => Err(Unclear::Malformed(
            "a part of its body has more than 8 KiB of headers",
        )),
        None => Err(MALFORMED_HEADER),
    }
}

/// Extracts the disposition and the type of a part. Refuses an encoding that would hide the
/// content.
fn interpret_headers(lines: &[(String, String)]) -> Result<PartHead, Unclear> {
    let mut head = PartHead {
        disposition: Disposition::default(),
        is_text: true,
    };
    for (name, value) in lines {
        match name.as_str() {
            "content-disposition" => head.disposition = parse_disposition(value)?,
            "content-type" => {
                let media_type = MediaType::parse(value.as_bytes())?;
                head.is_text = media_type.essence().starts_with("text/");
            }
            "content-transfer-encoding" => {
                let is_identity = ["binary", "8bit", "7bit"]
                    .iter()
                    .any(|encoding| value.eq_ignore_ascii_case(encoding));
                if !is_identity {
                    return Err(Unclear::Unsupported(
                        "a part of its body has a Content-Transfer-Encoding",
                    ));
                }
            }
            _ => {}
        }
    }
    Ok(head)
}

/// Reads the headers of a part. Returns their names in lower case.
fn read_head(head: &[u8]) -> Result<Vec<(String, String)>, Unclear> {
    let head = std::str::from_utf8(head).map_err(|_| MALFORMED_HEADER)?;
    let mut lines: Vec<(String, String)> = Vec::new();
    for line in head.split("\r\n").filter(|line| !line.is_empty()) {
        let has_control = line
            .bytes()
            .any(|byte| byte.is_ascii_control() && byte != b'\t');
        if has_control {
            return Err(MALFORMED_HEADER);
        }

        // A folded line begins with a space, so it has no valid name.
        let (name, value) = line
            .split_once(':')
            .filter(|(name, _)| is_token(name))
            .ok_or(MALFORMED_HEADER)?;
        let name = name.to_ascii_lowercase();
        if lines.len() >= HEADERS_MAX {
            return Err(Unclear::Malformed(
                "a part of its body has more than 16 headers",
            ));
        }
        if lines.iter().any(|(earlier, _)| *earlier == name) {
            return Err(Unclear::Malformed("a part of its body repeats a header"));
        }
        lines.push((name, value.trim_ascii().to_owned()));
    }
    Ok(lines)
}

/// Reads `form-data; name="a"; filename="b"`.
fn parse_disposition(value: &str) -> Result<Disposition, Unclear> {
    let (disposition_type, mut rest) = value.split_once(';').unwrap_or((value, ""));
    if !is_token(disposition_type.trim_ascii()) {
        return Err(MALFORMED_HEADER);
    }

    let mut disposition = Disposition {
        may_be_field: disposition_type != "form-data",
        ..Disposition::default()
    };
    let mut encoded_file = None;
    let mut seen_names: Vec<String> = Vec::new();
    while !rest.trim_ascii().is_empty() {
        let (raw_name, after) = rest
            .trim_ascii_start()
            .split_once('=')
            .ok_or(MALFORMED_HEADER)?;
        let name = raw_name.trim_ascii().to_ascii_lowercase();
        let (value, after) =
            split_parameter_value(after, name.ends_with('*')).ok_or(MALFORMED_HEADER)?;
        if !is_token(&name) || seen_names.contains(&name) || seen_names.len() >= PARAMETERS_MAX {
            return Err(MALFORMED_HEADER);
        }

        // PHP misses `filename` if a space follows it, or if another parameter has a quote.
        disposition.may_be_field |= !matches!(raw_name, "name" | "filename" | "filename*");
        match name.as_str() {
            "name" => disposition.name = Some(value.to_owned()),
            "filename" => disposition.file = Some(value.to_owned()),
            "filename*" => {
                // If it precedes `filename`, its quotes could hide that parameter.
                disposition.may_be_field |= disposition.file.is_none();
                encoded_file = Some(value);
            }
            // Some parsers join `name*0` and `name*1` (RFC 2231).
            _ if name.contains('*') => return Err(TWO_NAMES),
            _ => {}
        }
        seen_names.push(name);
        rest = after;
    }

    match (&disposition.file, encoded_file) {
        (None, Some(encoded)) => disposition.file = Some(encoded.to_owned()),
        // .NET sends the same name in both `filename` and `filename*`.
        (Some(file), Some(encoded)) => {
            disposition.file = Some(agreed_file_name(file, encoded).ok_or(TWO_NAMES)?)
        }
        (_, None) => {}
    }

    // Go and Node.js take a part with an empty `filename` for a field.
    disposition.may_be_field |= disposition.file.as_deref() == Some("");
    // A part without a name can't be a form field.
    disposition.may_be_field &= disposition.name.is_some();
    Ok(disposition)
}

/// Returns the name of a file if `filename` and `filename*` agree. In `filename`, .NET writes names
/// that are not ASCII as `=?utf-8?B?…?=` (RFC 2047).
fn agreed_file_name(file: &str, encoded: &str) -> Option<String> {
    let (_, name) = encoded
        .split_once("''")
        .filter(|(charset, _)| charset.eq_ignore_ascii_case("utf-8"))?;
    let name = String::from_utf8(decode_path(name.as_bytes())).ok()?;
    let agrees = name == file || file == format!("=?utf-8?B?{}?=", STANDARD.encode(&name));
    agrees.then_some(name)
}

/// Returns the value of a parameter, and the text after its `;`. Encoded values look like
/// `utf-8''a%20b`.
fn split_parameter_value(text: &str, is_encoded: bool) -> Option<(&str, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let (value, after) = text.split_once(';').unwrap_or((text, ""));
        let value = value.trim_ascii();
        // Some parsers treat single quotes as quoting.
        let is_unambiguous = is_token(value) && (is_encoded || !value.contains('\''));
        return is_unambiguous.then_some((value, after));
    };

    let (value, after) = quoted.split_once('"')?;
    let after = after.trim_ascii_start();
    let after = if after.is_empty() {
        after
    } else {
        after.strip_prefix(';')?
    };
    // Some parsers treat a backslash before the quote as an escape.
    (!value.ends_with('\\')).then_some((value, after))
}
