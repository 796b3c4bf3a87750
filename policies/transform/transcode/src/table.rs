//! Finds the template that matches a path. Literals win over `*`, and `*` over `**`.

use std::{cmp::Reverse, collections::HashMap};

use crate::template::{Segment, Template, decode};

/// A trie of the path templates, by segment.
#[derive(Debug, Default)]
pub(crate) struct Table {
    literals: HashMap<Box<str>, Table>,
    /// The templates that continue with `*`.
    wildcard: Option<Box<Table>>,
    tails: Vec<Tail>,
    leaves: Vec<Leaf>,
}

/// A template that continues with `**`.
#[derive(Debug)]
struct Tail {
    /// The number of `*` directly before `**`.
    wildcards_before: usize,
    /// The segments after `**`.
    suffix: Vec<Segment>,
    leaf: Leaf,
}

/// A trie leaf: the route that ends at this node.
#[derive(Debug)]
struct Leaf {
    /// `*` means any method.
    method: Box<str>,
    /// The custom verb, such as `copy` in `/books/1:copy`.
    verb: Option<Box<str>>,
    /// The index of the template.
    index: usize,
}

/// The state of one lookup.
struct Search<'s> {
    method: &'s str,
    verb: Option<&'s str>,
    /// The HTTP methods of templates that match only the path.
    other_methods: Vec<&'s str>,
}

impl Table {
    /// Adds a template. Fails with the index of an earlier one with the same path and method.
    pub(crate) fn add(
        &mut self,
        method: &str,
        template: &Template,
        index: usize,
    ) -> Result<(), usize> {
        let mut table = self;
        let leaf = Leaf {
            method: method.into(),
            verb: template.verb.clone(),
            index,
        };
        for (position, segment) in template.segments.iter().enumerate() {
            table = match segment {
                Segment::Literal(text) => table.literals.entry(text.clone()).or_default(),
                Segment::One => table.wildcard.get_or_insert_default(),
                Segment::Rest => return table.add_tail(&template.segments, position, leaf),
            };
        }

        if let Some(earlier) = table.leaves.iter().find(|earlier| earlier.is_same(&leaf)) {
            return Err(earlier.index);
        }
        table.leaves.push(leaf);
        Ok(())
    }

    /// Adds a template that has `**` at this position. Fails as [`add`](Self::add) does.
    fn add_tail(&mut self, segments: &[Segment], position: usize, leaf: Leaf) -> Result<(), usize> {
        let suffix = segments[position + 1..].to_vec();
        for earlier in &self.tails {
            if earlier.suffix == suffix && earlier.leaf.is_same(&leaf) {
                return Err(earlier.leaf.index);
            }
        }

        let wildcards_before = segments[..position]
            .iter()
            .rev()
            .take_while(|segment| **segment == Segment::One)
            .count();
        self.tails.push(Tail {
            wildcards_before,
            suffix,
            leaf,
        });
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
            other_methods: Vec::new(),
        };

        // A colon in the last segment begins a verb, if a template has that verb.
        if let Some((last, verb)) = segments.last().and_then(|last| last.rsplit_once(':')) {
            let segments = [&segments[..segments.len() - 1], &[last]].concat();
            search.verb = Some(verb);
            if let Some(index) = self.search(&segments, &mut search) {
                return Ok((index, segments));
            }
            search.verb = None;
        }

        match self.search(&segments, &mut search) {
            Some(index) => Ok((index, segments)),
            None => Err(search.other_methods),
        }
    }

    fn search<'s>(&'s self, path: &[&str], search: &mut Search<'s>) -> Option<usize> {
        let Some((segment, after)) = path.split_first() else {
            return search
                .choose(self.leaves.iter())
                .or_else(|| self.search_tails(path, search));
        };

        if let Some(table) = self.literals.get(&*decode(segment))
            && let Some(index) = table.search(after, search)
        {
            return Some(index);
        }
        if !segment.is_empty()
            && let Some(table) = &self.wildcard
            && let Some(index) = table.search(after, search)
        {
            return Some(index);
        }
        self.search_tails(path, search)
    }

    fn search_tails<'s>(&'s self, path: &[&str], search: &mut Search<'s>) -> Option<usize> {
        let mut tails: Vec<&Tail> = self
            .tails
            .iter()
            .filter(|tail| tail.matches(path))
            .collect();
        tails.sort_by_key(|tail| tail.precedence(path.len()));
        search.choose(tails.into_iter().map(|tail| &tail.leaf))
    }
}

impl Tail {
    /// True if the segments from the position of `**` on match.
    fn matches(&self, path: &[&str]) -> bool {
        let Some(start) = path.len().checked_sub(self.suffix.len()) else {
            return false;
        };
        let mut pairs = path[start..].iter().zip(&self.suffix).rev();
        pairs.all(|(actual, expected)| match expected {
            Segment::Literal(text) => decode(actual) == **text,
            Segment::One | Segment::Rest => !actual.is_empty(),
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
        // The wildcards before the suffix should match whole pairs of a collection and an id.
        let wildcard_segments = self.wildcards_before + segments - self.suffix.len();
        let unpaired = wildcard_segments % 2;
        (Reverse(literals), unpaired, Reverse(self.suffix.len()))
    }
}

impl Leaf {
    fn is_same(&self, other: &Self) -> bool {
        self.method == other.method && self.verb == other.verb
    }
}

impl<'s> Search<'s> {
    /// Returns the first template with the verb and method of the request. Records the methods of
    /// the templates that it skips.
    fn choose(&mut self, leaves: impl Iterator<Item = &'s Leaf>) -> Option<usize> {
        for leaf in leaves.filter(|leaf| leaf.verb.as_deref() == self.verb) {
            if *leaf.method == *self.method || *leaf.method == *"*" {
                return Some(leaf.index);
            }
            if !self.other_methods.contains(&&*leaf.method) {
                self.other_methods.push(&leaf.method);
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
