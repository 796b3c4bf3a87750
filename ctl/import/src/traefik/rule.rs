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

    /// Returns the intersection of both alternatives. Fails if Phalanx can't express it.
    fn and(&self, other: &Self) -> Result<Self, String> {
        let mut both = self.clone();
        if both.hosts.is_empty() {
            both.hosts.clone_from(&other.hosts);
        } else if !other.hosts.is_empty() {
            return Err("a second condition for the host".to_owned());
        }

        let one = &mut both.condition;
        let two = &other.condition;
        if one.path == Path::ANY {
            one.path = two.path.clone();
        } else if two.path != Path::ANY {
            return Err("a second condition for the path".to_owned());
        }
        if !one.methods.is_empty() && !two.methods.is_empty() {
            return Err("a second condition for the method".to_owned());
        }
        both.excluded.extend(other.excluded.iter().cloned());
        one.methods.extend(two.methods.iter().cloned());
        one.headers.extend(two.headers.clone());
        one.query.extend(two.query.clone());
        both.addresses.extend(other.addresses.iter().cloned());
        Ok(both)
    }
}

/// Parses a rule.
pub(super) fn parse(text: &str) -> Result<Vec<Alternative>, String> {
    let mut parser = Parser {
        rest: text.trim_start(),
        depth: 0,
    };
    let alternatives = parser.any_of()?;
    match parser.rest {
        "" => Ok(alternatives),
        rest => Err(format!("`{rest}` can't be read")),
    }
}

struct Parser<'t> {
    rest: &'t str,
    depth: usize,
}

impl Parser<'_> {
    fn take(&mut self, token: &str) -> bool {
        let rest = self.rest.strip_prefix(token);
        if let Some(rest) = rest {
            self.rest = rest.trim_start();
        }
        rest.is_some()
    }

    fn any_of(&mut self) -> Result<Vec<Alternative>, String> {
        let mut alternatives = self.all_of()?;
        while self.take("||") {
            alternatives.extend(self.all_of()?);
        }
        Ok(alternatives)
    }

    fn all_of(&mut self) -> Result<Vec<Alternative>, String> {
        let mut alternatives = self.part()?;
        while self.take("&&") {
            let others = self.part()?;
            if alternatives.len() * others.len() > ALTERNATIVES_MAX {
                return Err("too many alternatives".to_owned());
            }
            let pairs = alternatives
                .iter()
                .flat_map(|one| others.iter().map(move |other| one.and(other)));
            alternatives = pairs.collect::<Result<_, _>>()?;
        }
        Ok(alternatives)
    }

    /// Parses the operand of `!`, which may only contain path conditions.
    fn negated(&mut self) -> Result<Vec<Alternative>, String> {
        let refused = || "`!` before other conditions than paths".to_owned();
        if self.rest.starts_with('!') {
            return Err(refused());
        }

        let mut excluded = Vec::new();
        for alternative in self.part()? {
            let path = alternative.condition.path.clone();
            if path == Path::ANY
                || alternative
                    != (Alternative {
                        condition: Condition::new(path.clone()),
                        ..Alternative::any()
                    })
            {
                return Err(refused());
            }
            excluded.push(path);
        }

        Ok(vec![Alternative {
            excluded,
            ..Alternative::any()
        }])
    }

    fn part(&mut self) -> Result<Vec<Alternative>, String> {
        if self.take("!") {
            return self.negated();
        }
        if self.take("(") {
            self.depth += 1;
            if self.depth > 20 {
                return Err("too many parentheses".to_owned());
            }
            let inner = self.any_of()?;
            self.depth -= 1;
            return if self.take(")") {
                Ok(inner)
            } else {
                Err("a missing `)`".to_owned())
            };
        }

        let end = self
            .rest
            .find('(')
            .ok_or_else(|| format!("`{}`", self.rest))?;
        let name = self.rest[..end].trim().to_ascii_lowercase();
        self.rest = self.rest[end + 1..].trim_start();

        let mut arguments = Vec::new();
        while !self.take(")") {
            let quote = self
                .rest
                .chars()
                .next()
                .filter(|char| "`\"'".contains(*char))
                .ok_or("a value without quotes")?;
            let value = &self.rest[1..];
            let end = value.find(quote).ok_or("a value without an end")?;
            arguments.push(value[..end].to_owned());
            self.rest = value[end + 1..].trim_start();
            self.take(",");
        }
        function(&name, &arguments)
    }
}

fn function(name: &str, arguments: &[String]) -> Result<Vec<Alternative>, String> {
    let with_path = |path: Path| Alternative {
        condition: Condition::new(path),
        ..Alternative::any()
    };
    let paths = |path: fn(String) -> Path| {
        Ok(arguments
            .iter()
            .map(|text| with_path(path(text.clone())))
            .collect())
    };
    let pair = || match arguments {
        [name, value] => Some((name.clone(), value.clone())),
        [both] => both
            .split_once('=')
            .map(|(name, value)| (name.to_owned(), value.to_owned())),
        _ => None,
    };
    let mut one = Alternative::any();
    match name {
        "host" => {
            one.hosts = arguments.iter().map(|host| host::normalize(host)).collect();
            if !one.hosts.iter().all(|host| host::is_valid(host)) {
                return Err("this host".to_owned());
            }
        }
        "hostregexp" => {
            for text in arguments {
                one.hosts.push(
                    wildcard(text).ok_or_else(|| format!("the expression `{text}` for hosts"))?,
                );
            }
            if one.hosts.iter().any(|host| host == host::ANY) {
                one.hosts.clear();
            }
        }
        // `{id}` and `{id:[0-9]+}` are variables of Traefik 2.
        "path" | "pathprefix" if arguments.iter().any(|path| path.contains('{')) => {
            let end = if name == "path" { "" } else { ".*" };
            let regex = |path: &String| with_path(Path::Regex(with_variables(path) + end));
            return Ok(arguments.iter().map(regex).collect());
        }
        "path" | "pathprefix" if !arguments.iter().all(|text| path::is_normal(text)) => {
            return Err("this path".to_owned());
        }
        "path" => return paths(Path::Exact),
        "pathprefix" => return paths(Path::Start),
        "pathregexp" => {
            let regex = |text: &String| {
                let whole = pattern::whole(text, false)
                    .ok_or_else(|| format!("the expression `{text}`"))?;
                Ok(with_path(Path::Regex(whole)))
            };
            return arguments.iter().map(regex).collect();
        }
        "method" => {
            one.condition.methods = arguments
                .iter()
                .map(|method| method.to_ascii_uppercase())
                .collect()
        }
        "header" | "headers" | "headerregexp" | "headersregexp" | "query" | "queryregexp" => {
            let (key, value) = pair().ok_or_else(|| format!("`{name}`"))?;
            let value = match name.ends_with("regexp") {
                true => json!({"regex": format!(".*(?:{value}).*")}),
                false => json!({"exact": value}),
            };
            let values = if name.starts_with("query") {
                &mut one.condition.query
            } else {
                &mut one.condition.headers
            };
            values.insert(
                if name.starts_with("query") {
                    key
                } else {
                    key.to_ascii_lowercase()
                },
                value,
            );
        }
        "clientip" => one.addresses = arguments.to_vec(),
        _ => return Err(format!("`{name}`")),
    }
    Ok(vec![one])
}

/// Translates the common any-subdomain regexes to a wildcard host.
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

fn with_variables(path: &str) -> String {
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
        fn any_text_is_parsed_or_refused(text in "(Host\\(|Path\\(|`[a/]*`|\\)|\\(|&&|\\|\\||,| |!){0,12}") {
            drop(parse(&text));
        }
    }
}
