//! Gives all paths of a site's file the same protection: `/admin`, `/admin/` and
//! `/admin/index.html` are one page. Like in `spellings.rs`, the protected route serves them all.

use gateway_core::message::{matcher::Head, path, reading::Reading};

use super::INDEX;
use crate::compiled::{CompiledConfig, Matched};

/// The characters that a path may have with or without an escape (RFC 3986, section 3.3).
const DELIMITERS: [char; 13] = [
    '!', '$', '&', '\'', '(', ')', '*', '+', ',', ';', '=', ':', '@',
];

impl CompiledConfig {
    /// Returns the routes that may protect the requested file of a site under another path.
    #[inline]
    pub(in crate::compiled) fn guards_of_file(
        &self,
        head: &Head<'_>,
        matched: Matched<'_>,
        reading: &Reading,
    ) -> Vec<Matched<'_>> {
        let mut guards = Vec::new();
        if !self.router.protects_paths() || matched.route.site().is_none() {
            return guards;
        }

        for path in &paths_of_same_file(head.path) {
            let other = Head { path, ..*head };
            let winner = self.route_spelling(&other, matched, reading, |_, own| own.matches(path));
            let Some(guard) = winner else {
                continue;
            };
            let route = guard.route;
            let has_file = route.site() == matched.route.site() || route.fixed_error().is_some();
            // A route that could get this very path has lost it by its priority.
            if has_file
                && !guard.pattern().matches(head.path)
                && route.serves(self.router.owner_of(head.host, head.path))
            {
                guards.push(guard);
            }
        }
        guards
    }
}

/// Returns the other paths for which a site finds the same file. `paths.rs` checks the paths with
/// fewer escapes.
pub(in crate::compiled) fn paths_of_same_file(sent: &str) -> Vec<String> {
    let mut paths = Vec::new();
    if sent.ends_with('/') {
        paths.push([sent, INDEX].concat());
    } else if let Some(folder) = sent.strip_suffix(INDEX)
        && folder.ends_with('/')
    {
        paths.push(folder.to_owned());
        paths.extend(path::toggle_final_slash(folder));
    }

    if sent.contains(DELIMITERS) {
        let mut encoded: Vec<String> = paths.iter().map(|path| encode_delimiters(path)).collect();
        encoded.push(encode_delimiters(sent));
        paths.append(&mut encoded);
    }
    paths
}

fn encode_delimiters(path: &str) -> String {
    let mut encoded = String::with_capacity(path.len());
    for character in path.chars() {
        if DELIMITERS.contains(&character) {
            encoded += &format!("%{:02X}", u32::from(character));
        } else {
            encoded.push(character);
        }
    }
    encoded
}
