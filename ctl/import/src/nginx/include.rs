//! Files that a config includes, and the output of `nginx -T`, which contains all of them.
//!
//! A missing file closes routes, but a glob may match nothing if its directory is next to the main
//! file.

use std::collections::{HashMap, HashSet};

use super::{
    addresses::{self, AddressRule},
    directives::is_listed,
    syntax::{self, Directive},
};
use crate::{Error, output::Output};

/// A file that an nginx config refers to.
#[derive(Debug)]
pub struct IncludedFile {
    /// The path, as it appears in messages.
    pub name: String,
    /// The content.
    pub text: String,
}

/// Returns the name and content of each file that an `include` pattern matches. The pattern may
/// contain `*`. The result is empty if no file matches.
pub type Files<'f> = dyn Fn(&str) -> Vec<IncludedFile> + 'f;

/// The line before each file in the output of `nginx -T`.
const HEADING: &str = "# configuration file ";
/// The maximum nesting depth of includes.
const DEPTH_MAX: usize = 10;
/// The maximum total number of directives in all files.
const DIRECTIVES_MAX: usize = 500_000;
/// This many arguments count as a further directive.
const ARGUMENTS_PER_DIRECTIVE: usize = 10;
/// The maximum total number of networks in `allow` and `deny`. Blocks with equal rules count once.
const NETWORKS_MAX: usize = 5_000_000;

/// A placeholder directive for a glob that matches no file. The files may be on another machine.
pub(super) const MISSING: &str = "missing include";

/// Files that come with nginx or certbot, and have no settings that are relevant to Phalanx.
const STOCK_FILES: &str = "mime.types fastcgi_params scgi_params uwsgi_params fastcgi.conf \
    fastcgi-php.conf snakeoil.conf options-ssl-nginx.conf";

/// Debian's default `proxy_params`, in case the file is missing. Its other headers need no config.
const PROXY_PARAMS: &str =
    "proxy_set_header Host $http_host; proxy_set_header X-Real-IP $remote_addr;";

/// Parses a config and expands its includes. An `include` of a missing file is left in place.
pub(super) fn read(file: &str, text: &str, files: &Files<'_>) -> Result<Vec<Directive>, Error> {
    let dump = split_dump(text);
    let Some((main_name, main_text)) = dump.first() else {
        return read_main(file, text, files);
    };

    // Relative includes start at the directory of the main file, which a dump lists first.
    let directory = main_name
        .rsplit_once('/')
        .map_or("", |(directory, _)| directory);
    let from_dump = |pattern: &str| find_in_dump(&dump, directory, pattern);
    read_main(main_name, main_text, &from_dump)
}

fn read_main(file: &str, text: &str, files: &Files<'_>) -> Result<Vec<Directive>, Error> {
    let mut expander = Expander {
        files,
        parsed: HashMap::new(),
        count: 0,
    };
    let directives = expander.expand(parse(file, text)?, 0)?;
    count_networks(&directives, &mut HashSet::new(), &mut 0)?;
    Ok(directives)
}

fn parse(file: &str, text: &str) -> Result<Vec<Directive>, Error> {
    let mut directives = syntax::parse(file, text)?;
    addresses::merge_lines(&mut directives);
    Ok(directives)
}

/// Returns the files of a dump that match an `include` pattern, which is relative to `directory`.
fn find_in_dump(dump: &[(&str, String)], directory: &str, pattern: &str) -> Vec<IncludedFile> {
    let absolute = if pattern.starts_with('/') {
        pattern.to_owned()
    } else {
        format!("{directory}/{pattern}")
    };
    let mut files: Vec<IncludedFile> = dump
        .iter()
        .filter(|(name, _)| matches(&absolute, name))
        .map(|(name, text)| IncludedFile {
            name: (*name).to_owned(),
            text: text.clone(),
        })
        .collect();
    // A dump has all files, so nothing is missing if a glob matches none.
    if files.is_empty() && pattern.contains('*') {
        files.push(IncludedFile {
            name: absolute,
            text: String::new(),
        });
    }
    files
}

/// Splits the output of `nginx -T` into the name and text of each file. Returns nothing for other
/// input.
fn split_dump(text: &str) -> Vec<(&str, String)> {
    let mut files: Vec<(&str, String)> = Vec::new();
    for line in text.lines() {
        if let Some(heading) = line.strip_prefix(HEADING)
            && let Some(name) = heading.trim_end().strip_suffix(':')
        {
            files.push((name, String::new()));
        } else if let Some((_, text)) = files.last_mut() {
            text.push_str(line);
            text.push('\n');
        }
    }
    files
}

/// The state of the expansion of all includes.
struct Expander<'f> {
    files: &'f Files<'f>,
    /// The directives of each file that a pattern matches. Each server may include the same files.
    parsed: HashMap<String, Vec<Vec<Directive>>>,
    /// The number of directives in all files so far.
    count: usize,
}

impl Expander<'_> {
    /// Replaces each `include` with the directives of its files.
    fn expand(
        &mut self,
        directives: Vec<Directive>,
        depth: usize,
    ) -> Result<Vec<Directive>, Error> {
        let mut expanded = Vec::with_capacity(directives.len());
        for mut directive in directives {
            if depth > DEPTH_MAX {
                let message = "the includes are nested too deeply: does a file include itself?";
                return Err(Error {
                    position: directive.position,
                    message: message.to_owned(),
                });
            }
            self.count += 1 + directive.arguments.len() / ARGUMENTS_PER_DIRECTIVE;
            if self.count > DIRECTIVES_MAX {
                return Err(too_large(&directive));
            }

            directive.block = self.expand(directive.block, depth)?;
            if directive.name != "include" {
                expanded.push(directive);
                continue;
            }

            let pattern = directive.first();
            let included = self.parse_matching(pattern)?;
            if included.is_empty() && pattern.ends_with("proxy_params") {
                expanded.extend(syntax::parse("proxy_params", PROXY_PARAMS)?);
            } else if included.is_empty() && !is_listed(STOCK_FILES, file_name(pattern)) {
                if pattern.contains('*') {
                    MISSING.clone_into(&mut directive.name);
                }
                expanded.push(directive);
            }

            for directives in included {
                expanded.extend(self.expand(directives, depth + 1)?);
            }
        }
        Ok(expanded)
    }

    /// Returns the directives of each file that a pattern matches.
    fn parse_matching(&mut self, pattern: &str) -> Result<Vec<Vec<Directive>>, Error> {
        if let Some(parsed) = self.parsed.get(pattern) {
            return Ok(parsed.clone());
        }

        let mut parsed = Vec::new();
        for IncludedFile { name, text } in (self.files)(pattern) {
            parsed.push(parse(&name, &text)?);
        }
        self.parsed.insert(pattern.to_owned(), parsed.clone());
        Ok(parsed)
    }
}

/// Adds the networks of a block and its nested blocks to `count`, except for rules that were `seen`
/// before. Fails if there are too many to translate.
fn count_networks<'d>(
    block: &'d [Directive],
    seen: &mut HashSet<Vec<AddressRule<'d>>>,
    count: &mut usize,
) -> Result<(), Error> {
    let rules = AddressRule::list(block);
    let networks: usize = rules.iter().map(AddressRule::count_networks).sum();
    if seen.insert(rules) {
        *count += networks;
    }

    for directive in block {
        if *count > NETWORKS_MAX {
            return Err(too_large(directive));
        }
        count_networks(&directive.block, seen, count)?;
    }
    Ok(())
}

fn too_large(directive: &Directive) -> Error {
    let message = "the config is too large with all its includes. If many servers include a long \
                   list, include it once in `http`. A block with its own `allow` or `deny` does \
                   not inherit that list";
    Error {
        position: directive.position.clone(),
        message: message.to_owned(),
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Describes a [`MISSING`] directive.
fn describe_missing(include: &Directive) -> String {
    format!(
        "no file fits `{}`. If there are some, import the output of `nginx -T`",
        include.first()
    )
}

/// Reports the globs that match no file.
pub(super) fn report_missing(directives: &[Directive], output: &mut Output) {
    for directive in directives {
        if directive.name == MISSING {
            output.report_change(&directive.position, describe_missing(directive));
        }
        report_missing(&directive.block, output);
    }
}

/// True if a path matches a glob pattern, in which `*` matches within one segment.
pub fn matches(pattern: &str, path: &str) -> bool {
    // Each pattern of a dump is compared with each file, so compile few regexes.
    let literal_start = pattern.split('*').next().unwrap_or_default();
    if !path.starts_with(literal_start) {
        return false;
    }
    let pattern = pattern
        .split('*')
        .map(regex::escape)
        .collect::<Vec<_>>()
        .join("[^/]*");
    regex::Regex::new(&format!("^{pattern}$")).is_ok_and(|regex| regex.is_match(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directives: &[Directive]) -> Vec<String> {
        directives
            .iter()
            .map(|one| format!("{} {}:{}", one.name, one.position.file, one.position.line))
            .collect()
    }

    #[test]
    fn files_replace_their_include() {
        let file = |name: &str, text: &str| IncludedFile {
            name: name.to_owned(),
            text: text.to_owned(),
        };
        let files = |pattern: &str| match pattern {
            "conf.d/*.conf" => vec![file("a.conf", "\na;"), file("b.conf", "b;")],
            "self" => vec![file("self", "include self;")],
            _ => Vec::new(),
        };
        let text = "include conf.d/*.conf; include mime.types; include x/*; include missing;";
        let read = read("n", text, &files).unwrap();
        assert_eq!(
            names(&read),
            [
                "a a.conf:2",
                "b b.conf:1",
                "missing include n:1",
                "include n:1"
            ]
        );
        let error = super::read("n", "include self;", &files).unwrap_err();
        assert!(error.message.ends_with("does a file include itself?"));
    }

    /// Returns a file with a thousandth of the maximum number of networks.
    fn blocklist(name: &str) -> Vec<IncludedFile> {
        vec![IncludedFile {
            name: name.to_owned(),
            text: "deny 192.0.2.1;".repeat(NETWORKS_MAX / 1_000),
        }]
    }

    #[test]
    fn a_list_is_read_and_counted_once_for_all_servers_with_equal_rules() {
        let reads = std::cell::Cell::new(0);
        let files = |name: &str| {
            reads.set(reads.get() + 1);
            blocklist(name)
        };
        let text = "server { allow ::1; allow ::2; include list; }".repeat(1_001);
        assert_eq!(read("n", &text, &files).unwrap().len(), 1_001);
        assert_eq!(reads.get(), 1);
    }

    #[test]
    fn a_list_among_too_many_different_rules_belongs_in_http() {
        let server = |number| format!("server {{ allow ::1; allow ::{number}; include list; }}");
        let text = Vec::from_iter((0..1_001).map(server)).concat();
        let error = read("n", &text, &blocklist).unwrap_err();
        assert!(error.message.contains("include it once in `http`"));
    }

    #[test]
    fn a_dump_contains_its_files() {
        let text = "nginx: ok\n# configuration file /etc/nginx/nginx.conf:\ninclude sites/*;\nz;\n\
                    \n# configuration file /etc/nginx/sites/a:\n\na;\n";
        for text in [
            text.to_owned(),
            text.replace("include sites", "include /etc/nginx/sites"),
        ] {
            let read = read("dump", &text, &|_: &str| Vec::new()).unwrap();
            assert_eq!(
                names(&read),
                ["a /etc/nginx/sites/a:2", "z /etc/nginx/nginx.conf:2"]
            );
        }
    }
}
