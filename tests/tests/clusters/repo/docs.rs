//! Links in Markdown files and citations in comments lead somewhere, every page of docs/ is in the
//! site's table of contents, pages are short, source files that the docs name exist, and release
//! files have the version of the workspace.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

pub(super) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Folders and files to skip.
const SKIPPED: [&str; 3] = ["target", "corpus", "node_modules"];

/// The maximum length of a page, as `wc -w` counts it.
const PAGE_WORDS_MAX: usize = 4_000;

/// Adds the path of each file under `folder` whose name ends with `ending`, relative to the
/// repository.
pub(super) fn find_files(
    folder: &Path,
    ending: &str,
    files: &mut BTreeSet<PathBuf>,
) -> io::Result<()> {
    for entry in fs::read_dir(Path::new(ROOT).join(folder))? {
        let entry = entry?;
        let name = entry.file_name().into_string().unwrap();
        let path = folder.join(&name);
        if name.starts_with('.') || SKIPPED.contains(&name.as_str()) {
            continue;
        } else if entry.file_type()?.is_dir() {
            find_files(&path, ending, files)?;
        } else if name.ends_with(ending) {
            files.insert(path);
        }
    }
    Ok(())
}

/// The lines of a page that are not in a code block.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// Returns the `#fragment` of a heading, as on GitHub and in mdBook.
fn anchor(heading: &str) -> String {
    let characters = heading
        .trim()
        .chars()
        .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    characters
        .collect::<String>()
        .to_lowercase()
        .replace(' ', "-")
}

/// The targets of a page's links, without links to other sites.
fn links(text: &str) -> Vec<&str> {
    let targets = prose(text).flat_map(|line| line.split("](").skip(1));
    targets
        .filter_map(|rest| rest.split(')').next())
        .filter(|link| !link.contains("://"))
        .collect()
}

/// Removes `x/..` from a path.
fn normalize(path: &Path) -> PathBuf {
    path.components().fold(PathBuf::new(), |mut path, part| {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
        path
    })
}

/// Returns why a link is broken, or `None` if it works.
fn problem(page: &Path, link: &str) -> Option<String> {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() {
        page.to_owned()
    } else {
        normalize(&page.parent().unwrap_or(Path::new("")).join(file))
    };
    if page.starts_with("docs") && !target.starts_with("docs") {
        return Some(
            "leaves docs/, so it would be broken on the site: name the file without a link"
                .to_owned(),
        );
    }

    let full = Path::new(ROOT).join(&target);
    if !full.exists() {
        return Some(format!("{} does not exist", target.display()));
    }
    if fragment.is_empty() {
        return None;
    }

    let text = fs::read_to_string(full).unwrap_or_default();
    let mut headings = prose(&text).filter(|line| line.starts_with('#'));
    let has_heading = headings.any(|line| anchor(line.trim_start_matches('#')) == fragment);
    (!has_heading).then(|| format!("{} has no heading #{fragment}", target.display()))
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let mut pages = BTreeSet::new();
    find_files(Path::new(""), ".md", &mut pages).unwrap();
    assert!(pages.len() > 40, "only {} pages found", pages.len());
    let mut broken = Vec::new();
    for page in &pages {
        let text = fs::read_to_string(Path::new(ROOT).join(page)).unwrap();
        for link in links(&text) {
            broken.extend(
                problem(page, link).map(|why| format!("{}: ({link}) {why}", page.display())),
            );
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn every_page_of_docs_is_in_the_table_of_contents() {
    let summary = fs::read_to_string(Path::new(ROOT).join("docs/SUMMARY.md")).unwrap();
    let listed: BTreeSet<PathBuf> = links(&summary)
        .iter()
        .map(|link| Path::new("docs").join(link))
        .collect();
    let mut pages = BTreeSet::new();
    find_files(Path::new("docs"), ".md", &mut pages).unwrap();
    pages.remove(Path::new("docs/SUMMARY.md"));
    let unlisted: Vec<_> = pages.difference(&listed).collect();
    assert!(unlisted.is_empty(), "docs/SUMMARY.md lacks {unlisted:?}");
}

#[test]
fn pages_are_short_unless_they_are_mostly_generated() {
    let mut pages = BTreeSet::new();
    find_files(Path::new(""), ".md", &mut pages).unwrap();
    pages.remove(Path::new("CHANGELOG.md"));

    let mut too_long = Vec::new();
    for page in &pages {
        let text = fs::read_to_string(Path::new(ROOT).join(page)).unwrap();
        let words = text.split_whitespace().count();
        let generated_words: usize = text
            .split("\n<!-- generated:")
            .skip(1)
            .filter_map(|rest| rest.split_once("<!-- end -->"))
            .map(|(table, _)| table.split_whitespace().count())
            .sum();
        if words > PAGE_WORDS_MAX && generated_words <= words / 2 {
            too_long.push(format!("{}: {words}", page.display()));
        }
    }
    assert!(
        too_long.is_empty(),
        "these pages have more than {PAGE_WORDS_MAX} words, so split them by task:\n{}",
        too_long.join("\n")
    );
}

#[test]
fn broken_links_are_found() {
    let page = Path::new("docs/README.md");
    assert_eq!(problem(page, "start/demo.md"), None);
    assert_eq!(problem(page, "start/cluster.md#add-two-nodes"), None);
    for link in [
        "start/none.md",
        "start/cluster.md#none",
        "#none",
        "../README.md",
    ] {
        assert!(problem(page, link).is_some(), "{link}");
    }
}

#[test]
fn source_files_that_the_docs_name_exist() {
    let mut sources = BTreeSet::new();
    find_files(Path::new(""), ".rs", &mut sources).unwrap();
    let mut pages = BTreeSet::new();
    for folder in ["docs/inside", "docs/design"] {
        find_files(Path::new(folder), ".md", &mut pages).unwrap();
    }
    pages.insert("CONTRIBUTING.md".into());

    let mut missing = Vec::new();
    for page in &pages {
        let text = fs::read_to_string(Path::new(ROOT).join(page)).unwrap();
        let names = text
            .split('`')
            .filter(|name| name.ends_with(".rs") && !name.contains(char::is_whitespace));
        let unknown = names.filter(|name| !sources.iter().any(|source| source.ends_with(name)));
        missing.extend(unknown.map(|name| format!("{}: {name}", page.display())));
    }
    assert!(
        missing.is_empty(),
        "these files don't exist:\n{}",
        missing.join("\n")
    );
}

/// Returns what is wrong with the citations of design pages in a text.
fn citation_problems(text: &str) -> Vec<String> {
    const FOLDER: &str = "docs/design/";
    let mut problems = Vec::new();
    for rest in text.split(FOLDER).skip(1) {
        let mut parts = rest.split(|c: char| !c.is_alphanumeric() && !"-_.#".contains(c));
        let page = parts.next().unwrap_or_default().trim_end_matches('.');
        problems.extend(problem(Path::new("README.md"), &format!("{FOLDER}{page}")));
    }

    let words: Vec<&str> = text.split(|c: char| !c.is_alphanumeric()).collect();
    let is_number = |word: &str| word.parse::<u32>().is_ok();
    for pair in words.windows(2) {
        if pair[0].eq_ignore_ascii_case("adr") && is_number(pair[1]) {
            problems.push(format!("cites the record {}: cite a design page", pair[1]));
        }
    }
    problems
}

#[test]
fn comments_cite_headings_of_design_pages_and_no_numbered_records() {
    let mut files = BTreeSet::new();
    for ending in [".rs", ".proto", ".toml", ".md"] {
        find_files(Path::new(""), ending, &mut files).unwrap();
    }
    // This file has wrong citations as examples.
    assert!(files.remove(Path::new(file!())));

    let mut wrong = Vec::new();
    for file in &files {
        let text = fs::read_to_string(Path::new(ROOT).join(file)).unwrap();
        let problems = citation_problems(&text).into_iter();
        wrong.extend(problems.map(|why| format!("{}: {why}", file.display())));
    }
    assert!(wrong.is_empty(), "wrong citations:\n{}", wrong.join("\n"));

    let right = "See docs/design/config.md#large-objects.";
    assert_eq!(citation_problems(right), [""; 0]);
    for text in ["docs/design/config.md#none", "(ADR 0033)", "docs/adr/0033"] {
        assert_eq!(citation_problems(text).len(), 1, "{text}");
    }
}

/// True if the line names a release file or an image tag of another version than `version`.
fn names_another_release(line: &str, version: &str) -> bool {
    let suffixes = line
        .split("phalanx")
        .skip(1)
        .filter_map(|rest| rest.strip_prefix(['-', '_', ':']));
    let numbers =
        suffixes.filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit() && c != '.').next());
    // A number without a dot is a pod or a port, as in `phalanx-0` and `phalanx:9000`.
    numbers
        .map(|number| number.trim_matches('.'))
        .any(|number| number.contains('.') && number != version)
}

#[test]
fn release_files_and_image_tags_have_the_version_of_the_workspace() {
    // Without a suffix such as `-rc.1`, which each package format writes differently.
    let version = env!("CARGO_PKG_VERSION").split('-').next().unwrap();
    let mut files = BTreeSet::from([PathBuf::from("README.md")]);
    find_files(Path::new("docs"), ".md", &mut files).unwrap();
    find_files(Path::new("deploy"), "", &mut files).unwrap();

    let mut outdated = Vec::new();
    for file in &files {
        let bytes = fs::read(Path::new(ROOT).join(file)).unwrap();
        for (index, line) in String::from_utf8_lossy(&bytes).lines().enumerate() {
            if names_another_release(line, version) {
                outdated.push(format!("{}:{}: {line}", file.display(), index + 1));
            }
        }
    }
    assert!(
        outdated.is_empty(),
        "Cargo.toml has version {version}, but these lines name another one (see RELEASING.md):\n\
         {}",
        outdated.join("\n")
    );
}

#[test]
fn names_of_other_releases_are_found() {
    for line in [
        "apt install ./phalanx_1.2.3-1_amd64.deb",
        "dnf install ./phalanx-1.2.3-1.x86_64.rpm",
        "helm install phalanx ./phalanx-1.2.3.tgz",
        "docker push registry.example/phalanx:1.2.3",
    ] {
        assert!(!names_another_release(line, "1.2.3"), "{line}");
        assert!(names_another_release(line, "1.2.30"), "{line}");
    }
    assert!(names_another_release(
        "docker tag phalanx:1.2.3 phalanx:1.2.2",
        "1.2.3"
    ));
    for line in [
        "phalanx-0.phalanx:9000",
        "phalanx:dev",
        "phalanx_old.deb",
        "From 1.1.0 to 1.2.0",
    ] {
        assert!(!names_another_release(line, "1.2.3"), "{line}");
    }
}
