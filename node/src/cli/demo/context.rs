//! The demo's context for gwctl. It is the current one while the demo runs.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use base::file::write_atomically;
use serde::{Deserialize, Serialize};

const NAME: &str = "demo";

/// How gwctl reaches a cluster.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Context {
    pub(super) addresses: Vec<String>,
    pub(super) token: String,
    pub(super) ca: String,
}

/// The file in which gwctl keeps its contexts.
#[derive(Default, Deserialize)]
struct Contexts {
    #[serde(default)]
    current: Option<String>,
    #[serde(default)]
    contexts: BTreeMap<String, Context>,
}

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
    pub(super) fn new(context: Context) -> anyhow::Result<Self> {
        let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let path = set("PHALANX_CONTEXT")
            .or_else(|| set("XDG_CONFIG_HOME").map(|dir| dir.join("phalanx/contexts.toml")))
            .or_else(|| set("HOME").map(|dir| dir.join(".config/phalanx/contexts.toml")));
        Self::add_to_file(path.context("neither PHALANX_CONTEXT nor HOME is set")?, context)
    }

    fn add_to_file(path: PathBuf, context: Context) -> anyhow::Result<Self> {
        let mut contexts = Contexts::read(&path)?;
        let previous = contexts.current.replace(NAME.to_owned()).filter(|previous| previous != NAME);
        contexts.contexts.insert(NAME.to_owned(), context);
        contexts.write(&path)?;
        Ok(Self { path, previous })
    }

    fn remove(&self) -> anyhow::Result<()> {
        let mut contexts = Contexts::read(&self.path)?;
        contexts.contexts.remove(NAME);
        // The user may have chosen another context in the meantime.
        if contexts.current.as_deref() == Some(NAME) {
            contexts.current.clone_from(&self.previous);
        }
        contexts.write(&self.path)
    }
}

impl Drop for Installed {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            crate::cli::terminal::print(format_args!("gwctl still has the context {NAME}: {error:#}"));
        }
    }
}

impl Contexts {
    fn read(path: &Path) -> anyhow::Result<Self> {
        match std::fs::read_to_string(path) {
            Ok(text) => toml::from_str(&text).with_context(|| format!("read {}", path.display())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
        }
    }

    fn write(&self, path: &Path) -> anyhow::Result<()> {
        // Strings and lists are written in the same way in JSON and TOML.
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        let mut text = String::new();
        if let Some(current) = &self.current {
            text.push_str(&format!("current = {}\n", quoted(current)));
        }
        for (name, context) in &self.contexts {
            text.push_str(&format!(
                "\n[contexts.{}]\naddresses = {}\ntoken = {}\nca = {}\n",
                quoted(name),
                serde_json::Value::from(context.addresses.clone()),
                quoted(&context.token),
                quoted(&context.ca),
            ));
        }
        let what = || format!("write {}", path.display());
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder).with_context(what)?;
        }
        write_atomically(path, text.as_bytes()).with_context(what)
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
        let current = || Contexts::read(&path).unwrap().current;
        drop(Installed::add_to_file(path.clone(), context.clone()).unwrap());
        assert_eq!(current(), None);

        let production = Contexts {
            current: Some("production".to_owned()),
            contexts: [("production".to_owned(), context.clone())].into(),
        };
        production.write(&path).unwrap();
        let before = std::fs::read(&path).unwrap();
        let installed = Installed::add_to_file(path.clone(), context).unwrap();
        assert_eq!(current().as_deref(), Some("demo"));
        drop(installed);
        assert_eq!(std::fs::read(&path).unwrap(), before);
    }
}
