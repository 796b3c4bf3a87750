//! A context for gwctl that is the current one while `gwnode demo` or `gwnode serve` runs.

use std::path::{Path, PathBuf};

use base::contexts::{Context, Contexts, Error};

/// A context while it is in gwctl's file. Dropping it makes the previous context current again.
pub(crate) struct Installed {
    path: PathBuf,
    name: &'static str,
    /// The context to remove. `None` after [`Self::keep`].
    context: Option<Context>,
    /// The name of the context that was current before.
    previous: Option<String>,
}

impl Installed {
    /// Adds the context to gwctl's file at `path`, and makes it the current one.
    ///
    /// # Errors
    /// Fails if the file can't be read or written.
    pub(crate) fn new(path: &Path, name: &'static str, context: Context) -> Result<Self, Error> {
        let mut contexts = Contexts::load(path)?;
        let previous = contexts
            .current
            .replace(name.to_owned())
            .filter(|previous| previous != name);
        contexts.contexts.insert(name.to_owned(), context.clone());
        contexts.save(path)?;
        Ok(Self {
            path: path.to_owned(),
            name,
            context: Some(context),
            previous,
        })
    }

    /// Leaves the context in the file.
    pub(crate) fn keep(mut self) {
        self.context = None;
    }

    fn remove(&self) -> Result<(), Error> {
        let mut contexts = Contexts::load(&self.path)?;
        let removed = contexts.contexts.remove(self.name);
        // Leave the file unchanged if the context must stay, or another process has replaced it.
        if self.context.is_none() || removed != self.context {
            return Ok(());
        }

        // The user may have chosen another context in the meantime.
        if contexts.current.as_deref() == Some(self.name) {
            contexts.current.clone_from(&self.previous);
        }
        contexts.save(&self.path)
    }
}

impl Drop for Installed {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            base::stderr::write_fatal(format_args!(
                "gwctl still has the context {}: {error}",
                self.name
            ));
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
        let context = Context {
            addresses: vec!["a:1".to_owned()],
            token: "t".to_owned(),
            ca: "c\n".to_owned(),
            socket: None,
        };
        let current = || Contexts::load(&path).unwrap().current;
        drop(Installed::new(&path, "demo", context.clone()).unwrap());
        assert_eq!(current(), None);

        let mut production = Contexts::load(&path).unwrap();
        production.current = Some("production".to_owned());
        production
            .contexts
            .insert("production".to_owned(), context.clone());
        production.save(&path).unwrap();
        let before = std::fs::read(&path).unwrap();
        let installed = Installed::new(&path, "demo", context).unwrap();
        assert_eq!(current().as_deref(), Some("demo"));
        drop(installed);
        assert_eq!(std::fs::read(&path).unwrap(), before);
    }
}
