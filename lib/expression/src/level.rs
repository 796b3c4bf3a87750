//! Feature levels, which say from which release on an expression compiles (ADR 0033).
//!
//! Each function and each name of a scope declares its level. The compiler records the levels that
//! it uses for its thread, so the code that compiles a field needs no part in this.

use std::cell::Cell;

/// The level of everything in the first release.
pub(crate) const FIRST: u32 = 1;

thread_local! {
    /// The highest level that this thread has compiled since the start of [`measure_level`].
    static HIGHEST: Cell<u32> = const { Cell::new(FIRST) };
}

/// Runs `work`, and returns its result with the highest feature level of the expressions that it has
/// compiled on this thread. Without expressions, the level is 1.
///
/// ```
/// use expression::{Program, Scope, measure_level};
///
/// let (_, level) = measure_level(|| Program::compile("sha256('a')", &Scope::new()));
/// assert_eq!(level, 2);
/// ```
pub fn measure_level<T>(work: impl FnOnce() -> T) -> (T, u32) {
    let outer = HIGHEST.replace(FIRST);
    let result = work();
    let level = HIGHEST.get();
    require_level(outer);
    (result, level)
}

/// Records for [`measure_level`] that a config uses a function or name of this level.
pub fn require_level(level: u32) {
    HIGHEST.set(HIGHEST.get().max(level));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Program, Scope, Template};

    #[test]
    fn the_level_does_not_depend_on_the_spelling() {
        let scope = Scope::new().request().value("body").value("later").since(3);
        for (text, expected) in [
            ("body.cookies == 'sha256(request.cookies)'", 1),
            ("[1].map(later, later)", 1),
            ("(request).cookies.a", 2),
            (r"'a' in request['\x63ookies']", 2),
            ("hex // a comment\n.encode('a')", 2),
            ("[later, sha1('a')]", 3),
        ] {
            assert_eq!(measure_level(|| Program::compile(text, &scope).unwrap()).1, expected, "{text}");
        }
        assert_eq!(measure_level(|| Template::compile("{later}/{body}", &scope).unwrap()).1, 3);
    }

    #[test]
    fn measurements_can_be_nested() {
        let nested = || {
            require_level(2);
            measure_level(|| ()).1
        };
        assert_eq!(measure_level(nested), (1, 2));
    }
}
