//! Formats lists of admin tokens and join tokens.

use model::api::TokenInfo;

use super::{
    table::{Columns, optional},
    time::format_expiry,
};

/// Formats the tokens as a table.
pub(crate) fn format_table(tokens: &[TokenInfo]) -> String {
    Columns::new(tokens)
        .column("ID", |token| &token.id)
        .column("ROLE", |token| optional(format_role(token)))
        .column("LABEL", |token| &token.label)
        .column("USES LEFT", |token| optional(token.uses_left))
        .column("EXPIRES", |token| {
            optional(token.expires_at_ms.map(format_expiry))
        })
        .text()
}

/// Formats the role, for example `viewer`, `operator (team pay)` or `registrar (jobs)`.
fn format_role(token: &TokenInfo) -> Option<String> {
    let role = format!("{:?}", token.role?).to_lowercase();
    match (&token.upstream, &token.team) {
        (Some(upstream), _) => Some(format!("{role} ({upstream})")),
        (None, Some(team)) => Some(format!("{role} (team {team})")),
        (None, None) => Some(role),
    }
}
