//! Elements, attributes and URLs that can run scripts.

use std::sync::LazyLock;

/// Elements that run scripts, load other documents, or change how the page is read.
const ELEMENTS: [&[u8]; 20] = [
    b"applet",
    b"base",
    b"comment",
    b"embed",
    b"frame",
    b"frameset",
    b"handler",
    b"iframe",
    b"import",
    b"isindex",
    b"link",
    b"listener",
    b"meta",
    b"noscript",
    b"object",
    b"script",
    b"style",
    b"vmlframe",
    b"xml",
    b"xss",
];

/// Name prefixes of event handler attributes, without the leading `on`.
const EVENTS: &str = "\
    abort activ add after animation audio auto auxclick before begin blocked blur bounce boundary \
    buffer cached cancel canplay cell change charging check click close command complete \
    composition connect content context control copy cue cut data dblclick deactivate device \
    discharging dom download drag drop duration empt encrypted end enter error exit fetch filter \
    finish focus form freeze fullscreen gamepad gesture gotpointer hash help icecandidate \
    icegather input install invalid key language layout leavepicture level load lose lostpointer \
    mark media message midi mouse move mute negotiation nomatch notification offline online open \
    orientation outofsync pagehide pagereveal pageshow pageswap paste pause play pointer popstate \
    progress property push ratechange ready rejection removesource removestream removetrack \
    repeat reset resize resource result resume reverse row scroll search securitypolicy seek \
    select show signaling slot sound speech stalled start statechange stop storage submit success \
    suspend svg text timeout timeupdate timer toggle touch track transition typechange unhandled \
    unload unmute update upgrade url versionchange visibility voices volume wait webkit wheel \
    zoom";

/// The names in [`EVENTS`] by their first letter.
static EVENTS_BY_LETTER: LazyLock<[Vec<&[u8]>; 26]> = LazyLock::new(|| {
    let mut events: [Vec<&[u8]>; 26] = Default::default();
    for (letter, names) in ('a'..='z').zip(&mut events) {
        let with_letter = EVENTS.split(' ').filter(|name| name.starts_with(letter));
        names.extend(with_letter.map(str::as_bytes));
    }
    events
});

/// Attributes whose value is a style sheet, a document or a data binding, which can hold a script.
const SCRIPT_ATTRIBUTES: [&[u8]; 5] = [b"style", b"filter", b"srcdoc", b"dataformatas", b"datasrc"];

/// The beginnings of comments that old browsers interpret, such as `<!--[if IE]>`.
const ACTIVE_COMMENT_PREFIXES: [&[u8]; 4] = [b"[if", b"xml", b"import", b"entity"];

/// Attributes with a URL, which a browser may load or run.
const URL_ATTRIBUTES: [&[u8]; 16] = [
    b"action",
    b"background",
    b"by",
    b"data",
    b"dynsrc",
    b"folder",
    b"formaction",
    b"from",
    b"handler",
    b"href",
    b"lowsrc",
    b"ping",
    b"poster",
    b"src",
    b"to",
    b"values",
];

/// The prefixes of URLs that run scripts or embed a document.
const SCHEMES: [&[u8]; 4] = [b"data", b"java", b"vbscript", b"view-source"];

/// The named character references for the syntax of markup and scripts.
const NAMED_CHARACTERS: [(&str, char); 13] = [
    ("lt;", '<'),
    ("gt;", '>'),
    ("quot;", '"'),
    ("apos;", '\''),
    ("grave;", '`'),
    ("lpar;", '('),
    ("rpar;", ')'),
    ("colon;", ':'),
    ("equals;", '='),
    ("sol;", '/'),
    ("period;", '.'),
    ("tab;", '\t'),
    ("newline;", '\n'),
];

/// The length of the shortest event handler attributes, such as `oncut`.
const EVENT_HANDLER_BYTES_MIN: usize = 5;

/// The maximum number of null-separated parts of a name that are looked up. The lookup can't yield,
/// so a name with more parts counts as an attack.
const NAME_PARTS_MAX: usize = 1_000;

/// How an attribute can be used for an attack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttributeRisk {
    /// Its value can't run a script.
    None,
    /// Any value can run a script.
    Script,
    /// The value is a URL.
    Url,
    /// The value is the name of another attribute.
    Name,
}

/// The start of a name in lower case, without null bytes, which old browsers ignore.
#[derive(Debug)]
struct NamePrefix {
    letters: [u8; Self::MAX],
    len: usize,
}

impl NamePrefix {
    /// Longer than any known name.
    const MAX: usize = 24;

    fn new(name: &[u8]) -> Self {
        Self::from_bytes(name.iter().copied().filter(|byte| *byte != 0))
    }

    fn from_bytes(bytes: impl Iterator<Item = u8>) -> Self {
        let mut letters = [0; Self::MAX];
        let mut len = 0;
        for (letter, byte) in letters.iter_mut().zip(bytes) {
            *letter = byte.to_ascii_lowercase();
            len += 1;
        }
        Self { letters, len }
    }

    fn as_bytes(&self) -> &[u8] {
        self.letters.get(..self.len).unwrap_or_default()
    }

    fn is_any(&self, names: &[&[u8]]) -> bool {
        names.contains(&self.as_bytes())
    }

    fn starts_with_any(&self, prefixes: &[&[u8]]) -> bool {
        prefixes
            .iter()
            .any(|prefix| self.as_bytes().starts_with(prefix))
    }
}

/// True if this lower-case name begins with the name of a known event.
fn begins_event(name: &[u8]) -> bool {
    let letter = name.first().and_then(|first| first.checked_sub(b'a'));
    let events = letter.and_then(|letter| EVENTS_BY_LETTER.get(usize::from(letter)));
    events.is_some_and(|events| events.iter().any(|event| name.starts_with(event)))
}

/// True for elements that applications don't expect in a request.
pub(super) fn is_dangerous_element(name: &[u8]) -> bool {
    let name = NamePrefix::new(name);
    // Everything in SVG and XSL can run scripts.
    name.starts_with_any(&[b"svg", b"xsl"]) || name.is_any(&ELEMENTS)
}

/// Classifies an attribute by its name.
pub(super) fn classify_attribute(name: &[u8]) -> AttributeRisk {
    let risk = classify_name(name);
    if risk != AttributeRisk::None || memchr::memchr(0, name).is_none() {
        return risk;
    }

    // Some browsers ignored null bytes, and others began a new attribute at them. No risky name has
    // only one letter.
    let parts = name.split(|byte| *byte == 0).filter(|part| part.len() > 1);
    for (index, part) in parts.enumerate() {
        if index == NAME_PARTS_MAX {
            return AttributeRisk::Script;
        }
        let risk = classify_name(part);
        if risk != AttributeRisk::None {
            return risk;
        }
    }
    AttributeRisk::None
}

fn classify_name(name: &[u8]) -> AttributeRisk {
    let letters = NamePrefix::new(name);
    if name.len() >= EVENT_HANDLER_BYTES_MIN
        && let Some(event) = letters.as_bytes().strip_prefix(b"on")
        && begins_event(event)
    {
        return AttributeRisk::Script;
    }

    if letters.starts_with_any(&[b"xmlns", b"xlink"]) || letters.is_any(&SCRIPT_ATTRIBUTES) {
        AttributeRisk::Script
    } else if letters.is_any(&URL_ATTRIBUTES) {
        AttributeRisk::Url
    } else if letters.is_any(&[b"attributename"]) {
        AttributeRisk::Name
    } else {
        AttributeRisk::None
    }
}

/// True if a URL can run a script.
pub(super) fn is_dangerous_url(url: &[u8]) -> bool {
    let start = url
        .iter()
        .position(u8::is_ascii_graphic)
        .unwrap_or(url.len());
    let mut rest = url.get(start..).unwrap_or_default();
    let characters = std::iter::from_fn(|| {
        let (character, after) = decode_first_character(rest)?;
        rest = after;
        Some(character)
    });

    // Browsers ignore tabs and line breaks in URLs, and leading spaces.
    let characters = characters.filter(|character| *character > u32::from(b' '));
    let letters =
        NamePrefix::from_bytes(characters.map_while(|character| u8::try_from(character).ok()));
    letters.starts_with_any(&SCHEMES)
}

/// True for comments that old browsers read as code.
pub(super) fn is_dangerous_comment(comment: &[u8]) -> bool {
    let letters = NamePrefix::new(comment);
    // Internet Explorer accepted a backtick as a quote.
    comment.contains(&b'`') || letters.starts_with_any(&ACTIVE_COMMENT_PREFIXES)
}

/// Returns the code point of the first character or character reference in lower case, and the text
/// after it.
fn decode_first_character(text: &[u8]) -> Option<(u32, &[u8])> {
    let (first, after) = text.split_first()?;
    let reference = if *first == b'&' {
        character_reference(after)
    } else {
        None
    };
    let (code, after) = reference.unwrap_or((u32::from(*first), after));
    let lower = char::from_u32(code).map_or(code, |letter| letter.to_ascii_lowercase().into());
    Some((lower, after))
}

/// Decodes a character reference after its `&`, such as `#x6a;` or `lt;`. Also returns the text
/// after it.
pub(crate) fn character_reference(text: &[u8]) -> Option<(u32, &[u8])> {
    let (radix, digits) = match text {
        [b'#', b'x' | b'X', digits @ ..] => (16, digits),
        [b'#', digits @ ..] => (10, digits),
        _ => return named_reference(text),
    };

    let mut code = 0u32;
    let mut len = 0;
    for byte in digits {
        let Some(digit) = char::from(*byte).to_digit(radix) else {
            break;
        };
        code = code.saturating_mul(radix).saturating_add(digit);
        len += 1;
    }
    if len == 0 {
        return None;
    }

    // Browsers accept a numeric reference without its semicolon.
    let after = digits.get(len..)?;
    Some((code, after.strip_prefix(b";").unwrap_or(after)))
}

fn named_reference(text: &[u8]) -> Option<(u32, &[u8])> {
    for (name, character) in &NAMED_CHARACTERS {
        if let Some((start, after)) = text.split_at_checked(name.len())
            && start.eq_ignore_ascii_case(name.as_bytes())
        {
            return Some((u32::from(*character), after));
        }
    }
    None
}
