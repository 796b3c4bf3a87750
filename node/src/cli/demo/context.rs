//! The demo's context for gwctl. It is the current one while the demo runs.

use std::path::PathBuf;

use base::contexts::{self, Context, Contexts, Error};

const NAME: &str = "demo";

/// The demo's context while it is in gwctl's file. Dropping it makes the previous context current
/// again.
pub(super) struct Installed {
    path: PathBuf,
    previous: Option<String>,
}

impl Installed {
    /// Adds the context to gwctl's file and makes it the current one.
    ///
    /// # Errors
    /// Fails if the file can't be read or written.
    pub(super) fn new(context: Context) -> Result<Self, Error> {
        Self::add_to_file(contexts::path()?, context)
    }

    fn add_to_file(path: PathBuf, context: Context) -> Result<Self, Error> {
        let mut contexts = Contexts::load(&path)?;
        let previous = contexts.current.replace(NAME.to_owned()).filter(|previous| previous != NAME);
        contexts.contexts.insert(NAME.to_owned(), context);
        contexts.save(&path)?;
        Ok(Self { path, previous })
    }

    fn remove(&self) -> Result<(), Error> {
        let mut contexts = Contexts::load(&self.path)?;
        contexts.contexts.remove(NAME);
        // The user may have chosen another context in the meantime.
        if contexts.current.as_deref() == Some(NAME) {
            contexts.current.clone_from(&self.previous);
        }
        contexts.save(&self.path)
    }
}

impl Drop for Installed {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            crate::cli::terminal::print(format_args!("gwctl still has the context {NAME}: {error}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_previous_context_is_current_again_after_the_demo() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("folder/contexts.toml");
        let context =
            Context { addresses: vec!["a:1".to_owned()], token: "t".to_owned(), ca: "c\n".to_owned() };
        let current = || Contexts::load(&path).unwrap().current;
        drop(Installed::add_to_file(path.clone(), context.clone()).unwrap());
        assert_eq!(current(), None);

        let mut production = Contexts::load(&path).unwrap();
        production.current = Some("production".to_owned());
        production.contexts.insert("production".to_owned(), context.clone());
        production.save(&path).unwrap();
        let before = std::fs::read(&path).unwrap();
        let installed = Installed::add_to_file(path.clone(), context).unwrap();
        assert_eq!(current().as_deref(), Some("demo"));
        drop(installed);
        assert_eq!(std::fs::read(&path).unwrap(), before);
    }
}
