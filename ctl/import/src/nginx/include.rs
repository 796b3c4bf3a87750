//! Files that a config includes, and the output of `nginx -T`, which contains all of them.

use super::{
    addresses,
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
/// This many arguments count as a further directive. Each server may include the same blocklist.
const ARGUMENTS_PER_DIRECTIVE: usize = 10;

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
    let mut count = 0;
    let Some((main_name, main_text)) = dump.first() else {
        return expand(syntax::parse(file, text)?, files, 0, &mut count);
    };

    // Relative includes start at the directory of the main file, which a dump lists first.
    let directory = main_name
        .rsplit_once('/')
        .map_or("", |(directory, _)| directory);
    let from_dump = |pattern: &str| find_in_dump(&dump, directory, pattern);
    let directives = syntax::parse(main_name, main_text)?;
    expand(directives, &from_dump, 0, &mut count)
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

/// Replaces each `include` with the directives of its files. `count` is the number of directives
/// in all files so far.
fn expand(
    mut directives: Vec<Directive>,
    files: &Files<'_>,
    depth: usize,
    count: &mut usize,
) -> Result<Vec<Directive>, Error> {
    addresses::merge_lines(&mut directives);
    let mut expanded = Vec::with_capacity(directives.len());
    for mut directive in directives {
        *count += 1 + directive.arguments.len() / ARGUMENTS_PER_DIRECTIVE;
        if *count > DIRECTIVES_MAX || depth > DEPTH_MAX {
            let message =
                "the files include too many others: does a file include itself?".to_owned();
            return Err(Error {
                position: directive.position,
                message,
            });
        }

        directive.block = expand(directive.block, files, depth, count)?;
        if directive.name != "include" {
            expanded.push(directive);
            continue;
        }

        let pattern = directive.first();
        let included = files(pattern);
        if included.is_empty() && pattern.ends_with("proxy_params") {
            expanded.extend(syntax::parse("proxy_params", PROXY_PARAMS)?);
        } else if included.is_empty() && !is_listed(STOCK_FILES, file_name(pattern)) {
            if pattern.contains('*') {
                MISSING.clone_into(&mut directive.name);
            }
            expanded.push(directive);
        }

        for IncludedFile { name, text } in included {
            let directives = syntax::parse(&name, &text)?;
            expanded.extend(expand(directives, files, depth + 1, count)?);
        }
    }
    Ok(expanded)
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
        assert!(super::read("n", "include self;", &files).is_err());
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
