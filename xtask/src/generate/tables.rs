//! The generated tables of `docs/reference`.
//!
//! A table is between the line `<!-- generated: REQUEST -->` and the line `<!-- end -->`. `REQUEST`
//! is one of:
//!
//! - `policies`: all types of policies, with the first sentence of their description.
//! - `settings GROUP`: the settings with this heading in `gwnode run --help`.
//! - `metrics NAME…`: these metrics, in this order. A final `*` stands for any text.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use xshell::Shell;

use super::Generated;

const FOLDER: &str = "docs/reference";
const BEGIN: &str = "<!-- generated: ";
const END: &str = "<!-- end -->";

/// Returns the pages that have generated tables. `description` is the output of `gwnode describe`.
/// Fails if a setting or metric is in no table.
pub(super) fn fill_pages(sh: &Shell, description: &Value) -> Result<Vec<Generated>> {
    let mut tables = Tables { description, listed: BTreeSet::new() };
    let mut pages = Vec::new();
    for file in sh.read_dir(FOLDER)? {
        let path = Path::new(FOLDER).join(file.file_name().unwrap_or_default());
        let page = sh.read_file(&path)?;
        if page.contains(BEGIN) {
            let text = tables.fill(&page).with_context(|| path.display().to_string())?;
            pages.push(Generated { path, text });
        }
    }
    tables.check_complete()?;
    Ok(pages)
}

struct Tables<'d> {
    description: &'d Value,
    /// The names of the settings and metrics that are in a table.
    listed: BTreeSet<&'d str>,
}

impl<'d> Tables<'d> {
    /// Returns the page with new tables between its markers.
    fn fill(&mut self, page: &str) -> Result<String> {
        let mut parts = page.split(BEGIN);
        let mut filled = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (request, rest) = part.split_once(" -->\n").context("a marker does not end with `-->`")?;
            let (_, after) = rest.split_once(END).with_context(|| format!("`{request}` lacks `{END}`"))?;
            let table = match request.split_once(' ') {
                None if request == "policies" => self.policies(),
                Some(("settings", group)) => self.settings(group)?,
                Some(("metrics", patterns)) => self.metrics(patterns)?,
                _ => bail!("`{request}` must be `policies`, `settings GROUP` or `metrics NAME…`"),
            };
            filled.push_str(&format!("{BEGIN}{request} -->\n\n{table}\n{END}{after}"));
        }
        Ok(filled)
    }

    fn policies(&self) -> String {
        let types = &self.description["schema"]["$defs"]["Policy"]["properties"]["type"];
        let mut table = header(&["type", "effect"]);
        for (name, description) in items(&types["enum"]).zip(items(&types["markdownEnumDescriptions"])) {
            let (name, description) = (text(name), text(description).replace('\n', " "));
            let summary = description.split(". ").next().unwrap_or_default();
            table.push_str(&row(&[&format!("[`{name}`](#{name})"), &to_cell_style(summary)]));
        }
        table
    }

    fn settings(&mut self, group: &str) -> Result<String> {
        let settings: Vec<&'d Value> =
            items(&self.description["settings"]).filter(|setting| text(&setting["group"]) == group).collect();
        ensure!(!settings.is_empty(), "no setting has the heading `{group}`");
        let mut table = header(&["in the file", "flag", "environment", "default", "meaning"]);
        for setting in settings {
            let [name, flag, variable, help] =
                ["name", "flag", "variable", "help"].map(|key| text(&setting[key]));
            let (meaning, default) = split_default(help);
            let names = [format!("`{name}`"), format!("`--{flag}`"), format!("`{variable}`")];
            table.push_str(&row(&[&names[0], &names[1], &names[2], &default, &to_cell_style(meaning)]));
            self.listed.insert(name);
        }
        Ok(table)
    }

    fn metrics(&mut self, patterns: &str) -> Result<String> {
        let mut table = header(&["metric", "meaning"]);
        let mut in_table = BTreeSet::new();
        for pattern in patterns.split_whitespace() {
            let mut metrics: Vec<&'d Value> = items(&self.description["metrics"]).collect();
            metrics.retain(|metric| is_match(pattern, text(&metric["name"])));
            ensure!(!metrics.is_empty(), "no metric matches `{pattern}`");
            metrics.sort_by_key(|&metric| text(&metric["name"]));
            for metric in metrics {
                let name = text(&metric["name"]);
                if !in_table.insert(name) {
                    continue;
                }
                let labels = items(&metric["labels"]).map(text).collect::<Vec<_>>().join(",");
                let cell =
                    if labels.is_empty() { format!("`{name}`") } else { format!("`{name}{{{labels}}}`") };
                table.push_str(&row(&[&cell, &to_cell_style(text(&metric["help"]))]));
            }
        }
        self.listed.extend(in_table);
        Ok(table)
    }

    fn check_complete(&self) -> Result<()> {
        let all = items(&self.description["settings"]).chain(items(&self.description["metrics"]));
        let missing: Vec<&str> =
            all.map(|item| text(&item["name"])).filter(|name| !self.listed.contains(name)).collect();
        ensure!(
            missing.is_empty(),
            "no table in {FOLDER} has {}. Give the heading of a setting a table, or add a metric to a line \
             `{BEGIN}metrics … -->` in monitoring.md",
            missing.join(", ")
        );
        Ok(())
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn is_match(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
}

/// Splits `MEANING [default: DEFAULT]`. A one-word default is a literal, so it gets backticks.
fn split_default(help: &str) -> (&str, String) {
    match help.strip_suffix(']').and_then(|help| help.rsplit_once(" [default: ")) {
        Some((meaning, default)) if default.contains([' ', '`']) => (meaning, default.to_owned()),
        Some((meaning, default)) => (meaning, format!("`{default}`")),
        None => (help, "none".to_owned()),
    }
}

/// Formats a sentence for a table cell: no final period, and a lower-case first letter unless it
/// begins with an abbreviation.
fn to_cell_style(sentence: &str) -> String {
    let mut phrase = sentence.trim_end_matches('.').to_owned();
    if matches!(phrase.as_bytes(), [b'A'..=b'Z', b'a'..=b'z' | b' ', ..]) {
        phrase[..1].make_ascii_lowercase();
    }
    phrase
}

fn header(titles: &[&str]) -> String {
    format!("{}{}|\n", row(titles), "|---".repeat(titles.len()))
}

fn row(cells: &[&str]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
    format!("| {} |\n", cells.join(" | "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn description() -> Value {
        json!({"metrics": [
            {"name": "tls_total", "labels": [], "help": "TLS handshakes."},
            {"name": "requests_total", "labels": ["route", "class"], "help": "Requests."},
        ]})
    }

    #[test]
    fn only_the_text_between_markers_is_replaced() {
        let description = description();
        let mut tables = Tables { description: &description, listed: BTreeSet::new() };
        let page =
            |table: &str| format!("a\n<!-- generated: metrics tls_total * -->\n{table}<!-- end -->\nb\n");
        let expected = page(
            "\n| metric | meaning |\n|---|---|\n| `tls_total` | TLS handshakes |\n\
             | `requests_total{route,class}` | requests |\n\n",
        );
        assert_eq!(tables.fill(&page("old\n")).unwrap(), expected);
        assert_eq!(tables.fill(&expected).unwrap(), expected);
        tables.check_complete().unwrap();
    }

    #[test]
    fn a_metric_that_is_in_no_table_is_an_error() {
        let description = description();
        let mut tables = Tables { description: &description, listed: BTreeSet::new() };
        tables.fill("<!-- generated: metrics tls_* -->\n<!-- end -->").unwrap();
        let error = tables.check_complete().unwrap_err().to_string();
        assert!(error.contains("has requests_total."), "{error}");
    }
}
