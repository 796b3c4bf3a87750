//! Reads the query and the cookies.

use crate::{
    arguments::{ARGUMENTS_MAX, Arguments},
    body::form,
    escapes::decode_path,
    request::{Field, Request},
    unclear::Unclear,
    yielding::run_to_end,
};

/// The head of a request.
#[derive(Debug, Clone, Copy, Default)]
pub struct Head<'a> {
    /// The id that the gateway gives to the request.
    pub id: &'a str,
    /// The method.
    pub method: &'a str,
    /// The path that the target receives.
    pub path: &'a str,
    /// The query that the target receives, without the `?`.
    pub query: Option<&'a str>,
    /// `HTTP/1.1` or `HTTP/2.0`
    pub protocol: &'static str,
    /// The IP address of the client.
    pub client_address: &'a str,
}

impl Request {
    /// Reads the head of a request, without yielding. The names of the headers are in lower case.
    pub fn from_head<'h>(
        head: Head<'_>,
        headers: impl Iterator<Item = (&'h str, &'h [u8])>,
    ) -> Self {
        let mut request = Self::copy_head(head, headers);
        run_to_end(request.read_head());
        request
    }

    /// Only copies the head of a request. Call [`read_head`](Self::read_head) next.
    pub fn copy_head<'h>(
        head: Head<'_>,
        headers: impl Iterator<Item = (&'h str, &'h [u8])>,
    ) -> Self {
        let target = match head.query {
            Some(query) => format!("{}?{query}", head.path),
            None => head.path.to_owned(),
        };
        Self {
            id: head.id.to_owned(),
            method: head.method.into(),
            target: target.into(),
            protocol: head.protocol,
            client_address: head.client_address.to_owned(),
            headers: headers
                .map(|(name, value)| Field {
                    name: name.into(),
                    value: value.into(),
                })
                .collect(),
            ..Self::default()
        }
    }

    /// Reads the arguments and cookies. The future does no I/O, but yields in long heads.
    pub async fn read_head(&mut self) {
        let earlier_arguments = 0;
        let mut query = Arguments::new(earlier_arguments).tolerant(self.is_tolerant);
        let parse_arguments = async {
            form::read(self.raw_query(), &mut query).await?;
            read_path_parameters(self.path(), &mut query).await
        };
        self.excess = parse_arguments.await.err();
        self.query = query
            .fields()
            .iter()
            .map(|(name, value)| Field {
                name: name.into(),
                value: value.into(),
            })
            .collect();

        self.read_cookies();
    }

    /// Reads the cookies as both modern and old applications do, so a cookie can appear twice.
    fn read_cookies(&mut self) {
        let headers = self
            .headers
            .iter()
            .filter(|header| header.name == b"cookie");
        let cookies = headers.flat_map(|header| {
            parse_cookies(&header.value).chain(parse_quoted_cookies(&header.value))
        });

        let cookies_max = if self.is_tolerant {
            usize::MAX
        } else {
            ARGUMENTS_MAX
        };
        // One cookie beyond the limit shows that the limit is exceeded.
        self.cookies = cookies.take(cookies_max.saturating_add(1)).collect();
        if self.cookies.len() > cookies_max {
            self.excess
                .get_or_insert(Unclear::Malformed("it has more than 1,000 cookies"));
        }
    }

    /// Returns the query that the target gets, without the `?`.
    pub(crate) fn raw_query(&self) -> &[u8] {
        form::split_once(&self.target, b'?').map_or(b"", |(_, query)| query)
    }

    /// The path that the target receives.
    pub(crate) fn path(&self) -> &[u8] {
        form::split_once(&self.target, b'?').map_or(&self.target, |(path, _)| path)
    }
}

/// Reads the parameters in a path: `/cars;color=red/1`. A rewrite rule such as `index.php?url=$1`
/// moves the path into a query, so `color` in `/cars&color=red` is an argument too.
async fn read_path_parameters(path: &[u8], arguments: &mut Arguments) -> Result<(), Unclear> {
    if memchr::memchr2(b'=', b'%', path).is_none() {
        return Ok(());
    }
    for segment in decode_path(path).split(|byte| *byte == b'/') {
        let parts = segment
            .split(|byte| matches!(byte, b';' | b'&' | b'?'))
            .skip(1);
        for (name, value) in parts.filter_map(|part| form::split_once(part, b'=')) {
            arguments.add(name, value).await?;
        }
    }
    Ok(())
}

/// Parses quoted cookies as old applications do (RFC 2109, section 4.4): a value can contain `;`,
/// and escapes such as `\"` or `\074`.
fn parse_quoted_cookies(header: &[u8]) -> impl Iterator<Item = Field> {
    let mut rest = header;
    std::iter::from_fn(move || {
        loop {
            // Find the next `="`.
            let equals = memchr::memchr_iter(b'=', rest)
                .find(|equals| rest.get(equals + 1) == Some(&b'"'))?;
            let before = rest.get(..equals)?;
            let after_quote = rest.get(equals + 2..)?;
            let (value, after) = unquote(after_quote);
            let raw = after_quote.get(..after_quote.len() - after.len())?;
            rest = after;
            // Without an escape or separator, the default reading gives the same result.
            let has_escape = raw.strip_suffix(b"\"").unwrap_or(raw) != value;
            if has_escape || value.contains(&b';') {
                let name = before.rsplit(|byte| matches!(byte, b';' | b',')).next()?;
                return Some(Field {
                    name: name.trim_ascii().into(),
                    value,
                });
            }
        }
    })
}

/// Returns the unescaped text up to the closing quote, and the text after that quote.
fn unquote(text: &[u8]) -> (Vec<u8>, &[u8]) {
    let mut value = Vec::new();
    let mut rest = text;
    loop {
        rest = match rest {
            [] => return (value, rest),
            [b'"', after @ ..] => return (value, after),
            // An octal escape, such as `\074` for `<`.
            [
                b'\\',
                high @ b'0'..=b'3',
                middle @ b'0'..=b'7',
                low @ b'0'..=b'7',
                after @ ..,
            ] => {
                value.push(((high - b'0') << 6) | ((middle - b'0') << 3) | (low - b'0'));
                after
            }
            [b'\\', byte, after @ ..] | [byte, after @ ..] => {
                value.push(*byte);
                after
            }
        };
    }
}

/// Reads a `Cookie` header. A cookie without `=` has no name, as in browsers.
fn parse_cookies(header: &[u8]) -> impl Iterator<Item = Field> {
    let cookies = header
        .split(|byte| *byte == b';')
        .map(<[u8]>::trim_ascii)
        .filter(|cookie| !cookie.is_empty());
    cookies.map(|cookie| {
        let (name, value) = form::split_once(cookie, b'=').unwrap_or((b"", cookie));
        Field {
            name: name.trim_ascii_end().into(),
            value: value.trim_ascii_start().into(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(fields: &[Field]) -> String {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let fields = fields
            .iter()
            .map(|field| format!("{}={}", text(&field.name), text(&field.value)));
        fields.collect::<Vec<_>>().join("|")
    }

    #[test]
    fn quoted_cookies_have_a_second_reading() {
        let cookies = |header: &str| {
            let headers = [("cookie", header.as_bytes())];
            texts(&Request::from_head(Head::default(), headers.into_iter()).cookies)
        };
        assert_eq!(cookies(r#"a="1"; b=2"#), r#"a="1"|b=2"#);
        assert_eq!(
            cookies(r#"$Version=1; a="\074script\>""#),
            r#"$Version=1|a="\074script\>"|a=<script>"#
        );
        assert_eq!(cookies(r#"x=1; a="1;or 1""#), r#"x=1|a="1|=or 1"|a=1;or 1"#);
        assert_eq!(cookies(r#"a="\\"#), r#"a="\\|a=\"#);
    }

    #[test]
    fn the_number_of_arguments_and_cookies_is_limited() {
        let excess = |query: &str, cookies: &str| {
            let head = Head {
                query: Some(query),
                ..Head::default()
            };
            Request::from_head(head, [("cookie", cookies.as_bytes())].into_iter()).excess
        };
        assert_eq!(excess(&"a=1&".repeat(1000), &"a=1;".repeat(1000)), None);
        assert!(excess(&"a=1&".repeat(1001), "").is_some());
        assert!(excess("", &"a=1;".repeat(1001)).is_some());
    }

    #[test]
    fn paths_can_have_parameters() {
        let query = |path: &str| {
            let head = Head {
                path,
                query: Some("a=1"),
                ..Head::default()
            };
            texts(&Request::from_head(head, std::iter::empty()).query)
        };
        assert_eq!(query("/cars;color=red;x/1"), "a=1|color=red");
        assert_eq!(query("/api/test&q=%27or%201"), "a=1|q='or 1");
        assert_eq!(query("/api/test%3Fq=b"), "a=1|q=b");
        assert_eq!(query("/a=b/c"), "a=1");
    }

    #[test]
    fn the_head_is_split_into_its_values() {
        let head = Head {
            path: "/a%20b",
            query: Some("x=1&y=%27"),
            ..Head::default()
        };
        let headers: [(&str, &[u8]); 3] = [
            ("cookie", b"a=1; b = \"x=y\" ;;c"),
            ("accept", b"*/*"),
            ("cookie", b"d=2"),
        ];
        let request = Request::from_head(head, headers.into_iter());
        assert_eq!(request.target, b"/a%20b?x=1&y=%27");
        assert_eq!(request.path(), b"/a%20b");
        assert_eq!(texts(&request.query), "x=1|y='");
        assert_eq!(texts(&request.cookies), "a=1|b=\"x=y\"|=c|d=2");
    }
}
