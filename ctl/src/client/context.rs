//! Selects contexts: the addresses and credentials of clusters.

pub(crate) mod line;

pub(crate) use base::contexts::{Context, Contexts, path};
use base::{command_line::shell_quote, contexts::Error};

use super::local;
use crate::error::CommandError;

impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        match error {
            Error::NoPath => Self::usage(text).hint("set PHALANX_CONTEXT"),
            Error::NotPrivate(path) => {
                Self::refused(text).hint(format!("chmod 600 {}", shell_quote(path)))
            }
            Error::File(..) => Self::refused(text),
        }
    }
}

/// Returns the context with this name, or the current context.
pub(crate) fn select<'c>(
    contexts: &'c Contexts,
    name: Option<&str>,
) -> Result<(&'c str, &'c Context), CommandError> {
    let Some(name) = name.or(contexts.current.as_deref()) else {
        return Err(no_context_selected());
    };
    let Some((name, context)) = contexts.contexts.get_key_value(name) else {
        return Err(
            CommandError::not_found(format!("there is no context {name:?}"))
                .hint("`gwctl context list` shows them"),
        );
    };
    Ok((name.as_str(), context))
}

/// True if the user has contexts. An unreadable file counts, so that its error is reported.
pub(crate) fn has_stored_contexts() -> bool {
    let Ok(path) = path() else {
        return false;
    };
    match Contexts::load(&path) {
        Ok(stored) => !stored.contexts.is_empty(),
        Err(_) => true,
    }
}

fn no_context_selected() -> CommandError {
    let local_hint = if local::is_socket_denied() {
        "run gwctl with `sudo` to use the node on this machine"
    } else {
        "for a node on this machine, such as `gwnode serve`, use `gwctl --socket DATA/admin.sock`"
    };
    CommandError::usage("no context is selected").hint(format!(
        "{local_hint}; `gwctl context use NAME` selects a context; or set PHALANX_ADDRESS, \
         PHALANX_TOKEN and PHALANX_CA"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_context_is_selected_unless_another_is_named() {
        let mut contexts = Contexts::default();
        contexts
            .contexts
            .insert("a.b c".to_owned(), Context::default());
        contexts.current = Some("a.b c".to_owned());
        assert_eq!(select(&contexts, None).unwrap().0, "a.b c");
        assert_eq!(
            select(&contexts, Some("x")).unwrap_err().exit,
            crate::error::NOT_FOUND
        );
    }
}
