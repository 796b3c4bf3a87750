//! Finds the template that matches a path. Literals win over `*`, and `*` over `**`.

use std::{cmp::Reverse, collections::HashMap};

use crate::template::{Segment, Template, decode};

/// A trie of the path templates, by segment.
#[derive(Debug, Default)]
pub(crate) struct Table {
    literals: HashMap<Box<str>, Table>,
    one: Option<Box<Table>>,
    tails: Vec<Tail>,
    ends: Vec<Leaf>,
}

/// A template that continues with `**`.
#[derive(Debug)]
struct Tail {
    /// The number of `*` directly before `**`.
    wildcards_before: usize,
    /// The segments after `**`.
    suffix: Vec<Segment>,
    end: Leaf,
}

/// A trie leaf: the route that ends at this node.
#[derive(Debug)]
struct Leaf {
    /// `*` means any method.
    method: Box<str>,
    verb: Option<Box<str>>,
    /// The index of the template.
    number: usize,
}

/// The state of one lookup.
struct Search<'s> {
    method: &'s str,
    verb: Option<&'s str>,
    /// The HTTP methods of templates that match only the path.
    others: Vec<&'s str>,
}

impl Table {
    /// Adds a template. Fails with the index of an earlier one with the same path and method.
    pub(crate) fn add(
        &mut self,
        method: &str,
        template: &Template,
        number: usize,
    ) -> Result<(), usize> {
        let mut table = self;
        let end = Leaf {
            method: method.into(),
            verb: template.verb.clone(),
            number,
        };
        for (at, segment) in template.segments.iter().enumerate() {
            table = match segment {
                Segment::Literal(text) => table.literals.entry(text.clone()).or_default(),
                Segment::One => table.one.get_or_insert_default(),
                Segment::Rest => {
                    let suffix = template.segments[at + 1..].to_vec();
                    let is_same = |other: &&Tail| other.suffix == suffix && other.end.is_same(&end);
                    if let Some(other) = table.tails.iter().find(is_same) {
                        return Err(other.end.number);
                    }

                    let before = template.segments[..at].iter().rev();
                    let wildcards_before = before
                        .take_while(|segment| **segment == Segment::One)
                        .count();
                    table.tails.push(Tail {
                        wildcards_before,
                        suffix,
                        end,
                    });
                    return Ok(());
                }
            };
        }

        if let Some(other) = table.ends.iter().find(|other| other.is_same(&end)) {
            return Err(other.number);
        }
        table.ends.push(end);
        Ok(())
    }

    /// Returns the index of the matching template, and the path segments without the verb. The
    /// error lists the methods that the path allows.
    pub(crate) fn find<'s>(
        &'s self,
        method: &'s str,
        path: &'s str,
    ) -> Result<(usize, Vec<&'s str>), Vec<&'s str>> {
        let path = path.strip_prefix('/').unwrap_or(path);
        let segments: Vec<&str> = if path.is_empty() {
            Vec::new()
        } else {
            path.split('/').collect()
        };
        let mut search = Search {
            method,
            verb: None,
            others: Vec::new(),
        };
        if let Some((last, verb)) = segments.last().and_then(|last| last.rsplit_once(':')) {
            let segments = [&segments[..segments.len() - 1], &[last]].concat();
            search.verb = Some(verb);
            if let Some(number) = self.search(&segments, &mut search) {
                return Ok((number, segments));
            }
            search.verb = None;
        }

        self.search(&segments, &mut search)
            .map(|number| (number, segments))
            .ok_or(search.others)
    }

    fn search<'s>(&'s self, path: &[&str], search: &mut Search<'s>) -> Option<usize> {
        let Some((segment, after)) = path.split_first() else {
            return search
                .choose(self.ends.iter())
                .or_else(|| self.search_rests(path, search));
        };
        let literal = self.literals.get(&*decode(segment));
        let found = literal.and_then(|table| table.search(after, search));
        let one = self.one.as_ref().filter(|_| !segment.is_empty());
        found
            .or_else(|| one.and_then(|table| table.search(after, search)))
            .or_else(|| self.search_rests(path, search))
    }

    fn search_rests<'s>(&'s self, path: &[&str], search: &mut Search<'s>) -> Option<usize> {
        let mut tails: Vec<&Tail> = self
            .tails
            .iter()
            .filter(|tail| tail.matches(path))
            .collect();
        tails.sort_by_key(|tail| tail.precedence(path.len()));
        search.choose(tails.into_iter().map(|tail| &tail.end))
    }
}

impl Tail {
    /// True if the segments from the position of `**` on match.
    fn matches(&self, path: &[&str]) -> bool {
        path.len() >= self.suffix.len()
            && path
                .iter()
                .rev()
                .zip(self.suffix.iter().rev())
                .all(|(own, segment)| match segment {
                    Segment::Literal(text) => decode(own) == **text,
                    Segment::One | Segment::Rest => !own.is_empty(),
                })
    }

    /// Returns the sort key among the templates that match a path with this number of segments.
    ///
    /// More literals win. Then resource names decide, which alternate between collections and ids
    /// (AIP-122). So `docs/a/1` is a `{name=docs/**}`, and `docs/a/1/b` a `{parent=docs/**}/{id}`.
    fn precedence(&self, segments: usize) -> (Reverse<usize>, usize, Reverse<usize>) {
        let literals = self
            .suffix
            .iter()
            .filter(|segment| matches!(segment, Segment::Literal(_)))
            .count();
        let unpaired = (self.wildcards_before + segments - self.suffix.len()) % 2;
        (Reverse(literals), unpaired, Reverse(self.suffix.len()))
    }
}

impl Leaf {
    fn is_same(&self, other: &Self) -> bool {
        self.method == other.method && self.verb == other.verb
    }
}

impl<'s> Search<'s> {
    /// Returns the first template with the verb and method of the request.
    fn choose(&mut self, ends: impl Iterator<Item = &'s Leaf>) -> Option<usize> {
        for end in ends.filter(|end| end.verb.as_deref() == self.verb) {
            if *end.method == *self.method || *end.method == *"*" {
                return Some(end.number);
            }
            if !self.others.contains(&&*end.method) {
                self.others.push(&end.method);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the template that is found for a path.
    fn find<'t>(templates: &[&'t str], path: &str) -> &'t str {
        let mut table = Table::default();
        for (number, template) in templates.iter().enumerate() {
            table
                .add("GET", &Template::parse(template).unwrap(), number)
                .unwrap();
        }
        table
            .find("GET", path)
            .map_or("", |(number, _)| templates[number])
    }

    #[test]
    fn the_most_specific_template_wins() {
        let templates = ["/a/**", "/b/*", "/c/*/d/**", "/c/*/d/e", "/c/f/d/e", "/"];
        for (path, template) in [
            ("/a/b", "/a/**"),
            ("/a/b/c", "/a/**"),
            ("/a", "/a/**"),
            ("/b/c", "/b/*"),
            ("/b/c/d", ""),
            ("/c/u/d/v", "/c/*/d/**"),
            ("/c/x/y/d/z", ""),
            ("/c//d/e", ""),
            ("/c/x/d/e", "/c/*/d/e"),
            ("/c/%66/d/e", "/c/f/d/e"),
            ("/", "/"),
            ("/none", ""),
        ] {
            assert_eq!(find(&templates, path), template, "{path}");
        }
    }

    #[test]
    fn texts_can_follow_any_number_of_segments() {
        let templates = [
            "/a/{x=b/**}",
            "/a/{x=b/**}/z",
            "/a/{x=b/**}/y/z",
            "/a/{x=**}",
            "/a/{x=b/**}:verb",
        ];
        for (path, template) in [
            ("/a/b/hello/world/c", templates[0]),
            ("/a/b/world/c/z", templates[1]),
            ("/a/b/world/c/y/z", templates[2]),
            ("/a/hello/b", templates[3]),
            ("/a/b/world/c:verb", templates[4]),
        ] {
            assert_eq!(find(&templates, path), template, "{path}");
        }
    }

    #[test]
    fn pairs_of_collection_and_id_decide_between_ambiguous_templates() {
        let short = [
            "/{name=docs/**}",
            "/{parent=docs/**}/{id}",
            "/{parent=docs/**}/{id}/logs",
        ];
        let long = [
            "/{name=docs/*/**}",
            "/{parent=docs/*/**}/{id}",
            "/{parent=docs}/{id}",
        ];
        for (path, in_short, in_long) in [
            ("/docs/users", 1, 2),
            ("/docs/users/ann", 0, 0),
            ("/docs/users/ann/posts", 1, 1),
            ("/docs/users/ann/posts/7", 0, 0),
            ("/docs/users/ann/logs", 2, 1),
        ] {
            assert_eq!(
                [find(&short, path), find(&long, path)],
                [short[in_short], long[in_long]],
                "{path}"
            );
        }
        assert_eq!(find(&short[1..], "/docs/users/ann"), short[1]);
        assert_eq!(find(&short[1..], "/docs/users/"), "");
    }

    #[test]
    fn a_colon_begins_a_verb_only_if_a_template_has_it() {
        let templates = ["/person", "/person/{id=*}", "/{x=**}:verb"];
        for (path, template) in [
            ("/person:verb", templates[2]),
            ("/person/jason:verb", templates[2]),
            ("/person", templates[0]),
            ("/person/jason", templates[1]),
            ("/person:other", ""),
            ("/person/jason:other", templates[1]),
            ("/animal/cat:other", ""),
        ] {
            assert_eq!(find(&templates, path), template, "{path}");
        }
        assert_eq!(
            find(&["/{a=*}/{b=*}:verb"], "/some:verb/const:verb"),
            "/{a=*}/{b=*}:verb"
        );
        assert_eq!(
            find(&["/foo/*/hello"], "/foo/other:verb/hello"),
            "/foo/*/hello"
        );
    }

    #[test]
    fn a_path_allows_the_methods_of_all_its_templates() {
        let mut table = Table::default();
        for (number, method) in ["GET", "POST", "PATCH"].into_iter().enumerate() {
            let path = if method == "PATCH" { "/a/*" } else { "/a/b" };
            table
                .add(method, &Template::parse(path).unwrap(), number)
                .unwrap();
        }
        assert_eq!(table.find("PATCH", "/a/b").unwrap().0, 2);
        assert_eq!(
            table.find("PUT", "/a/b").unwrap_err(),
            ["GET", "POST", "PATCH"]
        );
        assert_eq!(table.find("GET", "/b").unwrap_err(), [""; 0]);
        assert_eq!(
            table.add("GET", &Template::parse("/a/b").unwrap(), 9),
            Err(0)
        );

        table
            .add("*", &Template::parse("/any").unwrap(), 4)
            .unwrap();
        assert_eq!(table.find("PUT", "/any").unwrap().0, 4);
    }
}
