//! The oracle for sites: if a file was only served with a key, the gate refuses each change that
//! serves it without one. `PROPTEST_CASES` sets the number of such changes.

mod reference;
mod world;

use gateway_check::{Write, gate};
use gateway_routes::CompiledConfig;
use model::{
    Config, Owner,
    gate::{Intent, UNCHECKED},
};

use self::{
    reference::{Served, has_open_exact_route, serve_all},
    world::World,
};
use super::{EXAMPLES_MAX, world::Dice};

/// The number of changes that open a file, in each run of the tests.
const CHANGES: usize = 400;

/// Returns the responses of `after` that have a file which was protected `before`.
fn find_opened(before: &[Served], after: Vec<Served>) -> Vec<Served> {
    let was_protected = |file: &str| {
        let mut responses = before.iter().filter(|old| old.file == file).peekable();
        responses.peek().is_some() && responses.all(|old| old.needs_key)
    };
    after
        .into_iter()
        .filter(|new| !new.needs_key && was_protected(new.file))
        .collect()
}

/// An accepted difference: no request could ask for this file, which only was the fallback or the
/// page for 404. A route protects the files that its paths name. Otherwise a protected `/admin`
/// would keep each later open route from showing the site's error page.
fn was_only_a_substitute(before: &[Served], file: &str) -> bool {
    let mut responses = before.iter().filter(|old| old.file == file);
    responses.all(|old| old.is_substitute)
}

/// An accepted difference: an open route for exactly the path of the file was there before, with a
/// rewrite. That route is a stated exception, and the gate has judged its creation.
fn was_stated_exception(old: &World, served: &Served) -> bool {
    served.path == served.file && has_open_exact_route(old, served.host, &served.path)
}

/// True if the gate refuses the change after a complete search.
fn is_refused(empty: &CompiledConfig, old: &World, new: &World) -> bool {
    let mut before = Config::default();
    let old_ops = old.ops(&mut before);
    let new_ops = new.ops(&mut before);
    let before = before.with_ops(&old_ops);

    let mut ops = new_ops;
    ops.retain(|op| !old_ops.contains(op));
    ops.extend(old.deletions_for(new));
    let after = before.with_ops(&ops);

    let installed = empty.install(&before).unwrap();
    let write = Write {
        before: &before,
        after: &after,
        ops: &ops,
        sender: Owner::Platform,
        intent: &Intent::default(),
    };
    gate(&installed, write)
        .is_err_and(|losses| losses.unprotect.iter().all(|name| name != UNCHECKED))
}

#[test]
fn no_unconfirmed_write_opens_a_protected_file() {
    let changes = std::env::var("PROPTEST_CASES").map_or(CHANGES, |count| count.parse().unwrap());
    let mut dice = Dice(proptest::selected_seed().unwrap_or_default());
    let empty = CompiledConfig::new(policies_standard::standard());

    let mut count = 0;
    let mut misses = Vec::new();
    while count < changes {
        let old = World::generate(&mut dice);
        let new = old.changed(&mut dice);
        if !old.is_valid() || !new.is_valid() {
            continue;
        }
        let before = serve_all(&old);
        let mut opened = find_opened(&before, serve_all(&new));
        if opened.is_empty() {
            continue;
        }

        count += 1;
        opened.retain(|served| {
            !was_only_a_substitute(&before, served.file) && !was_stated_exception(&old, served)
        });
        if let Some(Served {
            host, path, file, ..
        }) = opened.first()
            && !is_refused(&empty, &old, &new)
        {
            misses.push(format!(
                "{host}{path} gets {file}\nbefore: {old:?}\nafter: {new:?}"
            ));
        }
    }

    assert!(
        misses.is_empty(),
        "the gate passes {} of {changes} changes:\n\n{}",
        misses.len(),
        misses[..misses.len().min(EXAMPLES_MAX)].join("\n\n")
    );
}
