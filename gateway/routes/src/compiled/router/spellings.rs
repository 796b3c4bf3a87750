//! Counts the patterns for which a plain path needs look-ups in other spellings. Most configs have
//! none.

use super::Router;
use crate::compiled::CompiledRoute;

impl Router {
    /// True if a pattern has capital letters.
    #[inline]
    pub(crate) fn has_capitals(&self) -> bool {
        self.capitals_count > 0
    }

    /// True if a route may protect a path with a slash at its end.
    #[inline]
    pub(crate) fn protects_final_slash(&self) -> bool {
        self.final_slash_count > 0
    }

    /// False if no route states a protection.
    #[inline]
    pub fn protects_paths(&self) -> bool {
        self.protected_count > 0
    }

    /// Counts the patterns of an added (1) or removed (-1) route.
    pub(super) fn update_spelling_counts(&mut self, route: &CompiledRoute, change: i32) {
        if route.may_protect() {
            self.protected_count = self.protected_count.saturating_add_signed(change);
        }
        for matcher in &route.matches {
            if matcher.path.has_capitals() {
                self.capitals_count = self.capitals_count.saturating_add_signed(change);
            }
            if route.may_protect() && matcher.path.names_final_slash() {
                self.final_slash_count = self.final_slash_count.saturating_add_signed(change);
            }
        }
    }
}
