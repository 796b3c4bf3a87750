//! Searches for regular expressions.

use super::Run;
use crate::{
    EvalError, Value,
    compiled_expr::{PathLiterals, RegexSearch},
    eval_error::Span,
};

impl Run<'_, '_> {
    pub(super) fn matches(&mut self, search: &RegexSearch, span: Span) -> Result<Value, EvalError> {
        let value = self.evaluate(&search.input)?;
        let Some(text) = value.read_text(self.cost)? else {
            return Err(EvalError::invalid("only strings can match a regular expression").at(span));
        };

        if self.is_regex_match(search, &text)? {
            return Ok(true.into());
        }
        let is_loose_match =
            self.matches_other_spelling(search, &text)? && self.facts.is_path_loose();
        Ok(is_loose_match.into())
    }

    fn is_regex_match(&mut self, search: &RegexSearch, text: &str) -> Result<bool, EvalError> {
        let ticks = (text.len() as u64).saturating_mul(search.ticks_for_16_bytes) / 16;
        self.cost.spend(ticks)?;
        Ok(search.regex.is_match(text))
    }

    /// True if the input is a path that matches without its last slash, or in the case of the
    /// regex's literals.
    fn matches_other_spelling(
        &mut self,
        search: &RegexSearch,
        path: &str,
    ) -> Result<bool, EvalError> {
        let Some(literals) = &search.path_literals else {
            return Ok(false);
        };

        let respelled = self.respell_path(path, literals)?;
        let spellings = [
            without_last_slash(path),
            respelled.as_deref(),
            respelled.as_deref().and_then(without_last_slash),
        ];
        for spelling in spellings.into_iter().flatten() {
            if self.is_regex_match(search, spelling)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the path in the case of the `literals`, if that differs. Ids and names keep their
    /// case.
    fn respell_path(
        &mut self,
        path: &str,
        literals: &PathLiterals,
    ) -> Result<Option<String>, EvalError> {
        if !literals.has_capitals && !path.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return Ok(None);
        }

        let lower = path.to_ascii_lowercase();
        let mut respelled = path.to_owned();
        for literal in &literals.texts {
            self.cost
                .spend(2 + (path.len() + literal.len()) as u64 / 16)?;
            for (start, matched) in lower.match_indices(literal.to_ascii_lowercase().as_str()) {
                self.cost.spend(1)?;
                respelled.replace_range(start..start + matched.len(), literal);
            }
        }
        Ok((respelled != path).then_some(respelled))
    }
}

fn without_last_slash(path: &str) -> Option<&str> {
    path.strip_suffix('/').filter(|rest| !rest.is_empty())
}
