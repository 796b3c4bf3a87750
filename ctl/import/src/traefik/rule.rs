//! The rules of Traefik routers, such as ``Host(`a.example`) && PathPrefix(`/orders`)``.

use serde_json::json;

use crate::{
    host,
    path::{self, Path},
    pattern,
    rule::Condition,
};

/// The maximum number of alternatives in a rule.
const ALTERNATIVES_MAX: usize = 200;
/// The maximum nesting depth of parentheses.
const DEPTH_MAX: usize = 20;

/// An alternative of a rule. All of its parts must match.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Alternative {
    pub(super) hosts: Vec<String>,
    pub(super) condition: Condition,
    /// Paths that must not match.
    pub(super) excluded: Vec<Path>,
    /// Ranges of client addresses.
    pub(super) addresses: Vec<String>,
}

impl Alternative {
    fn any() -> Self {
        Self {
            hosts: Vec::new(),
            condition: Condition::new(Path::ANY),
            excluded: Vec::new(),
            addresses: Vec::new(),
        }
    }

    fn from_path(path: Path) -> Self {
        Self {
            condition: Condition::new(path),
            ..Self::any()
        }
    }

    /// Returns the intersection of both alternatives. Fails if Phalanx can't express it.
    fn and(&self, other: &Self) -> Result<Self, String> {
        let mut both = self.clone();
        if both.hosts.is_empty() {
            both.hosts.clone_from(&other.hosts);
        } else if !other.hosts.is_empty() {
            return Err("a second condition for the host".to_owned());
        }

        let merged = &mut both.condition;
        let added = &other.condition;
        if merged.path == Path::ANY {
            merged.path = added.path.clone();
        } else if added.path != Path::ANY {
            return Err("a second condition for the path".to_owned());
        }
        if !merged.methods.is_empty() && !added.methods.is_empty() {
            return Err("a second condition for the method".to_owned());
        }

        let repeats_header = added
            .headers
            .keys()
            .any(|name| merged.headers.contains_key(name));
        let repeats_parameter = added
            .query
            .keys()
            .any(|name| merged.query.contains_key(name));
        if repeats_header || repeats_parameter {
            return Err("a second condition for a header or query parameter".to_owned());
        }

        both.excluded.extend(other.excluded.iter().cloned());
        merged.methods.extend(added.methods.iter().cloned());
        merged.headers.extend(added.headers.clone());
        merged.query.extend(added.query.clone());
        both.addresses.extend(other.addresses.iter().cloned());
        Ok(both)
    }
}

/// Parses a rule into alternatives, of which one must match: `(A || B) && C` becomes `A && C` and
/// `B && C`. The error names the unsupported part, as the subject for a message.
pub(super) fn parse(text: &str) -> Result<Vec<Alternative>, String> {
    let mut parser = Parser {
        rest: text.trim_start(),
        depth: 0,
        widens: false,
    };
    parser.parse_all()
}

/// Like [`parse`], but leaves out the unsupported conditions. The result matches at least the
/// requests of the rule.
pub(super) fn parse_widened(text: &str) -> Vec<Alternative> {
    let mut parser = Parser {
        rest: text.trim_start(),
        depth: 0,
        widens: true,
    };
    parser
        .parse_all()
        .unwrap_or_else(|_| vec![Alternative::any()])
}

/// A recursive descent parser for this grammar:
///
/// ```text
/// or      = and { "||" and }
/// and     = operand { "&&" operand }
/// operand = "!" operand | "(" or ")" | NAME "(" quoted values ")"
/// ```
struct Parser<'t> {
    rest: &'t str,
    depth: usize,
    /// True if an unsupported condition counts as met, and is no error.
    widens: bool,
}

impl Parser<'_> {
    fn parse_all(&mut self) -> Result<Vec<Alternative>, String> {
        let alternatives = self.parse_or()?;
        match self.rest {
            "" => Ok(alternatives),
            rest => Err(format!("`{rest}` can't be read")),
        }
    }

    /// Skips `token` and the whitespace after it. Returns false if the input has another token.
    fn consume(&mut self, token: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(token) else {
            return false;
        };
        self.rest = rest.trim_start();
        true
    }

    fn parse_or(&mut self) -> Result<Vec<Alternative>, String> {
        let mut alternatives = self.parse_and()?;
        while self.consume("||") {
            alternatives.extend(self.parse_and()?);
        }
        Ok(alternatives)
    }

    fn parse_and(&mut self) -> Result<Vec<Alternative>, String> {
        let mut alternatives = self.parse_operand()?;
        while self.consume("&&") {
            let others = self.parse_operand()?;
            if alternatives.len() * others.len() > ALTERNATIVES_MAX {
                return Err("too many alternatives".to_owned());
            }
            let pairs = alternatives
                .iter()
                .flat_map(|left| others.iter().map(move |right| left.and(right)));
            let combined: Result<Vec<Alternative>, String> = pairs.collect();
            if combined.is_ok() || !self.widens {
                alternatives = combined?;
            }
        }
        Ok(alternatives)
    }

    /// Parses the operand of `!`, which may only contain path conditions.
    fn parse_negation(&mut self) -> Result<Vec<Alternative>, String> {
        let refused = || "`!` before other conditions than paths".to_owned();
        // Rejecting `!!` also bounds the recursion, because only parentheses count as depth.
        if self.rest.starts_with('!') {
            return Err(refused());
        }

        let operand = self.parse_operand()?;
        if self.widens {
            return Ok(vec![Alternative::any()]);
        }

        let mut excluded = Vec::new();
        for alternative in operand {
            let path = alternative.condition.path.clone();
            // The alternative must have a path, and nothing else.
            if path == Path::ANY || alternative != Alternative::from_path(path.clone()) {
                return Err(refused());
            }
            excluded.push(path);
        }

        Ok(vec![Alternative {
            excluded,
            ..Alternative::any()
        }])
    }

    fn parse_operand(&mut self) -> Result<Vec<Alternative>, String> {
        if self.consume("!") {
            return self.parse_negation();
        }
        if self.consume("(") {
            return self.parse_group();
        }
        self.parse_matcher()
    }

    /// Parses the rest of an expression in parentheses.
    fn parse_group(&mut self) -> Result<Vec<Alternative>, String> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err("too many parentheses".to_owned());
        }
        let alternatives = self.parse_or()?;
        self.depth -= 1;

        if !self.consume(")") {
            return Err("a missing `)`".to_owned());
        }
        Ok(alternatives)
    }

    fn parse_matcher(&mut self) -> Result<Vec<Alternative>, String> {
        let Some((name, rest)) = self.rest.split_once('(') else {
            return Err(format!("`{}`", self.rest));
        };
        self.rest = rest.trim_start();

        let mut arguments = Vec::new();
        while !self.consume(")") {
            arguments.push(self.parse_quoted()?);
            self.consume(",");
        }
        match translate_matcher(&name.trim().to_ascii_lowercase(), &arguments) {
            Err(_) if self.widens => Ok(vec![Alternative::any()]),
            result => result,
        }
    }

    fn parse_quoted(&mut self) -> Result<String, String> {
        let mut chars = self.rest.chars();
        let Some(quote @ ('`' | '"' | '\'')) = chars.next() else {
            return Err("a value without quotes".to_owned());
        };
        let (value, rest) = chars
            .as_str()
            .split_once(quote)
            .ok_or("a value without an end")?;
        self.rest = rest.trim_start();
        Ok(value.to_owned())
    }
}

/// Translates a matcher such as `Host(…)`. `name` is in lower case.
fn translate_matcher(name: &str, arguments: &[String]) -> Result<Vec<Alternative>, String> {
    let has_template = |text: &&String| text.contains("{{") || text.contains("${");
    if let Some(text) = arguments.iter().find(has_template) {
        return Err(format!("the template `{text}`"));
    }

    let mut alternative = Alternative::any();
    match name {
        "host" => {
            alternative.hosts = arguments.iter().map(|host| host::normalize(host)).collect();
            if !alternative.hosts.iter().all(|host| host::is_valid(host)) {
                return Err("this host".to_owned());
            }
        }
        "hostregexp" => {
            for text in arguments {
                let host =
                    wildcard(text).ok_or_else(|| format!("the expression `{text}` for hosts"))?;
                alternative.hosts.push(host);
            }
            if alternative.hosts.iter().any(|host| host == host::ANY) {
                alternative.hosts.clear();
            }
        }
        "path" | "pathprefix" | "pathregexp" => return path_alternatives(name, arguments),
        "method" => {
            alternative.condition.methods = arguments
                .iter()
                .map(|method| method.to_ascii_uppercase())
                .collect();
        }
        "header" | "headers" | "headerregexp" | "headersregexp" | "query" | "queryregexp" => {
            let (key, value) = key_and_value(arguments).ok_or_else(|| format!("`{name}`"))?;
            let matcher = if name == "queryregexp" {
                // A decoded parameter can have line breaks.
                json!({"regex": format!("(?s:.*)(?:{value})(?s:.*)")})
            } else if name.ends_with("regexp") {
                json!({"regex": format!(".*(?:{value}).*")})
            } else {
                json!({"exact": value})
            };
            let condition = &mut alternative.condition;
            if name.starts_with("query") {
                condition.query.insert(key.to_owned(), matcher);
            } else {
                condition.headers.insert(key.to_ascii_lowercase(), matcher);
            }
        }
        "clientip" => alternative.addresses = arguments.to_vec(),
        _ => return Err(format!("`{name}`")),
    }
    Ok(vec![alternative])
}

/// Returns an alternative for each argument of `Path`, `PathPrefix` or `PathRegexp`.
fn path_alternatives(name: &str, arguments: &[String]) -> Result<Vec<Alternative>, String> {
    // `{id}` and `{id:[0-9]+}` are variables of Traefik 2.
    let has_variables = arguments.iter().any(|path| path.contains('{'));
    let mut alternatives = Vec::new();
    for text in arguments {
        let path = match name {
            "pathregexp" => {
                let regex = pattern::to_full_match(text, false)
                    .ok_or_else(|| format!("the expression `{text}`"))?;
                Path::Regex(regex)
            }
            "path" if has_variables => Path::Regex(variables_to_regex(text)),
            "pathprefix" if has_variables => Path::Regex(variables_to_regex(text) + ".*"),
            "path" if path::is_normal(text) => Path::Exact(text.clone()),
            "pathprefix" if path::is_normal(text) => Path::Start(text.clone()),
            _ => return Err("this path".to_owned()),
        };
        alternatives.push(Alternative::from_path(path));
    }
    Ok(alternatives)
}

/// Reads two arguments, or one argument of the form `key=value`.
fn key_and_value(arguments: &[String]) -> Option<(&str, &str)> {
    match arguments {
        [key, value] => Some((key.as_str(), value.as_str())),
        [pair] => pair.split_once('='),
        _ => None,
    }
}

/// Translates the common any-subdomain regexes to a wildcard host. Both `^.+\.a\.example$` and
/// `{name:.+}.a.example` become `*.a.example`.
fn wildcard(text: &str) -> Option<String> {
    let text = text
        .trim_start_matches('^')
        .trim_end_matches('$')
        .replace("\\.", ".");
    let rest = match text.strip_prefix('{') {
        Some(variable) => variable.split_once('}')?.1,
        None => ["[a-z0-9-]+", "[a-zA-Z0-9-]+", "[^.]+", ".+", ".*"]
            .iter()
            .find_map(|any| text.strip_prefix(any))?,
    };
    let host = format!("*{rest}");
    (host == host::ANY || host::is_valid(&host)).then_some(host)
}

/// Returns the regex for a path with variables of Traefik 2: `/{name}/{id:[0-9]+}` becomes
/// `/[^/]+/[0-9]+`.
fn variables_to_regex(path: &str) -> String {
    let mut regex = String::new();
    let mut rest = path;
    while let Some((literal, after)) = rest.split_once('{') {
        regex.push_str(&regex::escape(literal));
        let (variable, tail) = after.split_once('}').unwrap_or((after, ""));
        match variable.split_once(':') {
            Some((_, pattern)) if pattern.contains('|') => {
                regex.push_str(&format!("(?:{pattern})"))
            }
            Some((_, pattern)) => regex.push_str(pattern),
            None => regex.push_str("[^/]+"),
        }
        rest = tail;
    }
    regex + &regex::escape(rest)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rules_become_alternatives() {
        let rule =
            "Host(`a.example`, `b.example`) && (PathPrefix(`/a`) || Path(`/b`)) && Method(`GET`)";
        let parsed = parse(rule).unwrap();
        assert_eq!(parsed.len(), 2);
        assert_eq!(parsed[0].hosts, ["a.example", "b.example"]);
        assert_eq!(parsed[0].condition.path, Path::Start("/a".into()));
        assert_eq!(
            (&parsed[1].condition.path, parsed[1].condition.methods.len()),
            (&Path::Exact("/b".into()), 1)
        );
        assert_eq!(
            parse("HostRegexp(`{sub:[a-z]+}.example`)").unwrap()[0].hosts,
            ["*.example"]
        );
        assert_eq!(
            parse("PathPrefix(`/{id:[0-9]+}/a`)").unwrap()[0]
                .condition
                .path,
            Path::Regex("/[0-9]+/a.*".into())
        );

        for bad in [
            "!Host(`a`)",
            "Host(`a`",
            "Host(a)",
            "Host(`a`) x",
            "",
            "Path(`/a`) && Path(`/b`)",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_or_refused(
            text in "(Host\\(|Path\\(|`[a/]*`|\\)|\\(|&&|\\|\\||,| |!){0,12}",
        ) {
            drop(parse(&text));
        }
    }
}
