//! Path templates such as `/v1/{name=shelves/*}/books:list`.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// The maximum number of segments in a template, which bounds the trie's depth.
const SEGMENTS_MAX: usize = 64;

/// A path template.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Template {
    pub(crate) segments: Vec<Segment>,
    /// The custom verb after the last colon.
    pub(crate) verb: Option<Box<str>>,
    pub(crate) variables: Vec<Variable>,
}

/// A part of a template between slashes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Segment {
    Literal(Box<str>),
    /// `*`: one segment of a path, which is not empty.
    One,
    /// `**`: any number of segments. A template has at most one.
    Rest,
}

/// A part of a template whose text becomes the value of a field.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Variable {
    /// The path of the field, such as `book.id`.
    pub(crate) field: Box<str>,
    /// The range of segments. The end is exclusive.
    pub(crate) start: usize,
    pub(crate) end: usize,
}

impl Template {
    /// Parses a template, or returns an error message.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let mut template = Self {
            segments: Vec::new(),
            verb: None,
            variables: Vec::new(),
        };
        let mut rest = text.strip_prefix('/').ok_or("it must begin with a slash")?;
        if rest.is_empty() {
            return Ok(template);
        }

        loop {
            let after = match rest.strip_prefix('{') {
                Some(variable) => {
                    let (variable, after) =
                        variable.split_once('}').ok_or("a brace is not closed")?;
                    template.add_variable(variable)?;
                    after
                }
                None => {
                    let end = rest.find(['/', ':', '{']).unwrap_or(rest.len());
                    template.add_segment(&rest[..end])?;
                    &rest[end..]
                }
            };
            match after.split_at_checked(1) {
                None => break,
                Some(("/", next)) => rest = next,
                Some((":", verb)) if !verb.is_empty() && !verb.contains(['/', '{', '}', '*']) => {
                    template.verb = Some(verb.into());
                    break;
                }
                Some(_) => return Err("a slash must follow each segment"),
            }
        }
        Ok(template)
    }

    /// Adds a variable such as `name=shelves/*`, given without its braces.
    fn add_variable(&mut self, variable: &str) -> Result<(), &'static str> {
        let (field, segments) = variable.split_once('=').unwrap_or((variable, "*"));
        let start = self.segments.len();
        for segment in segments.split('/') {
            self.add_segment(segment)?;
        }

        self.variables.push(Variable {
            field: field.trim().into(),
            start,
            end: self.segments.len(),
        });
        Ok(())
    }

    fn add_segment(&mut self, segment: &str) -> Result<(), &'static str> {
        let segment = match segment {
            "*" => Segment::One,
            "**" => Segment::Rest,
            "" => return Err("a segment is empty"),
            literal if literal.contains(['*', '}', '{', '=']) => {
                return Err("a segment is neither a literal nor `*`, `**` or a variable");
            }
            literal => Segment::Literal(decode(literal).into()),
        };
        if segment == Segment::Rest && self.segments.contains(&Segment::Rest) {
            return Err("it may have only one `**`");
        }
        if self.segments.len() == SEGMENTS_MAX {
            return Err("it has too many segments");
        }
        self.segments.push(segment);
        Ok(())
    }

    /// Returns the template without its variables, as in [`Address::paths`](crate::Address::paths).
    pub(crate) fn paths(&self) -> String {
        let segments = self.segments.iter().map(|segment| match segment {
            Segment::Literal(text) => &**text,
            Segment::One => "*",
            Segment::Rest => "**",
        });
        let path = segments.collect::<Vec<_>>().join("/");
        match &self.verb {
            Some(verb) => format!("/{path}:{verb}"),
            None => format!("/{path}"),
        }
    }

    /// Extracts a variable's value from a path that matches the template.
    pub(crate) fn value(&self, variable: &Variable, path: &[&str]) -> String {
        let rest_index = self
            .segments
            .iter()
            .position(|segment| *segment == Segment::Rest);

        // Segments after `**` are counted from the end.
        let path_index = |index: usize| match rest_index {
            Some(rest_index) if index > rest_index => {
                (path.len() + index).saturating_sub(self.segments.len())
            }
            _ => index,
        };
        let start = path_index(variable.start);
        let end = path_index(variable.end);
        let parts = path.get(start..end).unwrap_or_default();

        let is_single_segment =
            variable.end - variable.start == 1 && rest_index != Some(variable.start);
        if is_single_segment {
            return parts
                .first()
                .map(|part| decode(part).into_owned())
                .unwrap_or_default();
        }

        let decoded = parts.iter().map(|part| decode_except_slashes(part));
        decoded.collect::<Vec<_>>().join("/")
    }
}

/// Decodes a segment. An escaped slash stays escaped, to distinguish it from a separator.
fn decode_except_slashes(segment: &str) -> String {
    let parts = segment.split("%2F").flat_map(|part| part.split("%2f"));
    parts.map(decode).collect::<Vec<_>>().join("%2F")
}

/// Decodes `%XX`. Bytes that are not UTF-8 become U+FFFD.
pub(crate) fn decode(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a template in a short form: its segments, variables and verb.
    fn parsed(text: &str) -> String {
        let Template {
            segments,
            verb,
            variables,
        } = Template::parse(text).unwrap();
        let segment = |segment: &Segment| match segment {
            Segment::Literal(text) => text.to_string(),
            Segment::One => "*".to_owned(),
            Segment::Rest => "**".to_owned(),
        };
        let segments: Vec<String> = segments.iter().map(segment).collect();
        let variables: Vec<String> = variables
            .iter()
            .map(|own| format!("{}={}..{}", own.field, own.start, own.end))
            .collect();
        format!(
            "{} {} {}",
            segments.join("/"),
            variables.join(","),
            verb.unwrap_or_default()
        )
    }

    #[test]
    fn templates_have_segments_variables_and_a_verb() {
        for (text, expected) in [
            ("/", "  "),
            (
                "/shelves/{shelf}/books/{book}",
                "shelves/*/books/* shelf=1..2,book=3..4 ",
            ),
            ("/**", "**  "),
            ("/a/b/c:foo", "a/b/c  foo"),
            ("/*/a/**", "*/a/**  "),
            ("/a/{a.b.c=*}", "a/* a.b.c=1..2 "),
            ("/a/{b=c/**}/d/e", "a/c/**/d/e b=1..3 "),
            ("/a/{b=c/**/d}/e:verb", "a/c/**/d/e b=1..4 verb"),
            ("/{x.y.z=a/**/b}:custom", "a/**/b x.y.z=0..3 custom"),
            ("/a%20b", "a b  "),
        ] {
            assert_eq!(parsed(text), expected, "{text}");
        }
    }

    #[test]
    fn malformed_templates_are_refused() {
        for text in [
            "",
            "a",
            "/a/",
            "//",
            "/a//b",
            "/{a",
            "/a}",
            "/{a}b",
            "/a{x=b/**}/{y=*}",
            "/a:",
            "/a:b/c",
            "/a*",
            "/a/**/**",
            "/a/{b=}",
            "/{a={b}}",
            "/a:b*",
        ] {
            assert!(Template::parse(text).is_err(), "{text}");
        }
        assert!(Template::parse(&"/a".repeat(SEGMENTS_MAX + 1)).is_err());
    }

    #[test]
    fn values_are_decoded() {
        let value = |template: &str, path: &str| {
            let template = Template::parse(template).unwrap();
            let path: Vec<&str> = path[1..].split('/').collect();
            let values = template
                .variables
                .iter()
                .map(|variable| template.value(variable, &path));
            values.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(value("/a/{x}/c", "/a/p%20q%2Fr+/c"), "p q/r+");
        assert_eq!(value("/a/{x=**}/c", "/a/p%20q%2fr/s/c"), "p q%2Fr/s");
        assert_eq!(
            value(
                "/alpha/{x=*}/beta/{y=**}/gamma",
                "/alpha/dog/beta/eat/bones/gamma"
            ),
            "dog eat/bones"
        );
        assert_eq!(
            value("/{x=a/*}/b/{y=*}/c", "/a/hello/b/world/c"),
            "a/hello world"
        );
        assert_eq!(value("/a/{x=**}", "/a/"), "");
        assert_eq!(value("/a/**/{x=c}", "/a/b/b/c"), "c");
        assert_eq!(value("/{x=a/**}/{y}", "/a/b/c/d%2Fe"), "a/b/c d/e");
        assert_eq!(value("/{x=a/**}/{y}", "/a/b"), "a b");
    }
}
