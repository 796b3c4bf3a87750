//! Runs the documents and commands of a recipe as they are written.

use std::{fs, path::Path};

use phalanx_tests::{Cluster, gwctl::Gwctl};
use tempfile::TempDir;

use super::{
    doc_examples::{ROOT, blocks},
    doc_exports::split_words,
};

/// A page of `docs/recipes`, with the `gwctl` and the working directory of its reader.
pub(super) struct Recipe {
    pub(super) gwctl: Gwctl,
    /// The commands and the other blocks that the test has not used yet.
    steps: Vec<String>,
    dir: TempDir,
}

impl Recipe {
    /// Reads a page. `languages` names the blocks to use besides documents and commands.
    pub(super) fn open(name: &str, languages: &[&str], cluster: &Cluster) -> Self {
        let page = fs::read_to_string(Path::new(ROOT).join("docs/recipes").join(name)).unwrap();
        let mut steps = Vec::new();
        for block in blocks(&page) {
            match block.language {
                "sh" => steps.extend(block.text.replace("\\\n", " ").lines().map(str::to_owned)),
                "yaml" => steps.push(block.text),
                "yaml,part" => steps.push(format!("version: 1\n{}", block.text)),
                other if languages.contains(&other) => steps.push(block.text),
                _ => {}
            }
        }

        let dir = TempDir::new().unwrap();
        let token = cluster.formed["admin_token"].as_str().unwrap();
        let gwctl = Gwctl::with_token(dir.path(), cluster, token);
        Self { gwctl, steps, dir }
    }

    /// Replaces an address or a placeholder in all remaining steps.
    pub(super) fn replace(&mut self, from: &str, to: &str) {
        for step in &mut self.steps {
            *step = step.replace(from, to);
        }
    }

    /// Writes a file into the working directory.
    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.dir.path().join(name), content).unwrap();
    }

    /// Removes and returns the first step that contains `text`.
    pub(super) fn take(&mut self, text: &str) -> String {
        let position = self.steps.iter().position(|step| step.contains(text));
        let index = position.unwrap_or_else(|| panic!("the recipe has no step with `{text}`"));
        self.steps.remove(index)
    }

    /// Runs the first command or document that contains `text`, and returns the output.
    pub(super) fn run(&mut self, text: &str) -> String {
        let step = self.take(text);
        if step.starts_with("gwctl ") {
            return self.execute(&step);
        }
        self.write("gateway.yaml", step);
        self.execute("gwctl apply -f gateway.yaml --wait all")
    }

    /// Runs a command that must succeed. Returns its output, also if the line redirects it.
    pub(super) fn execute(&self, line: &str) -> String {
        let line = line.split(" #").next().unwrap();
        let words = split_words(line.split(" > ").next().unwrap());
        let mut command = self.gwctl.command("");
        command.args(&words[1..]).current_dir(self.dir.path());
        let output = Gwctl::finish(command, "");
        assert_eq!(output.code, 0, "{line}: {output:?}");
        output.out
    }

    /// Asserts that the test has used all steps.
    pub(super) fn finish(self) {
        assert!(self.steps.is_empty(), "not tested: {:?}", self.steps);
    }
}
