//! Checks the documentation: links and their anchors, the files that pages name, and the pages that other files name.

use std::path::Path;

use goat_tests::tree::{Source, paths, root, sources};

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Returns the lines of a page that are outside of its fenced code blocks.
fn prose(text: &str) -> Vec<&str> {
    text.split("```").step_by(2).flat_map(str::lines).collect()
}

/// Returns the anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

fn has_anchor(page: &str, name: &str) -> bool {
    prose(page).into_iter().any(|line| line.starts_with('#') && anchor(line) == name)
}

/// Returns the targets of a page's links within the project.
fn local_links(text: &str) -> Vec<&str> {
    let rests = prose(text).into_iter().flat_map(|line| line.split("](").skip(1));
    rests.filter_map(|rest| rest.split(')').next()).filter(|target| !target.contains(':')).collect()
}

/// Returns the paths below the manual's directory that a text contains, without those in URLs.
fn named_pages(text: &str) -> Vec<&str> {
    let words = text.split(|c: char| !c.is_alphanumeric() && !"-_./:".contains(c));
    let names = words.filter(|word| !word.contains("://")).filter_map(|word| word.find("docs/").map(|at| &word[at..]));
    names.filter_map(|name| name.split(':').next()).map(|name| name.trim_end_matches('.')).collect()
}

#[test]
fn links_between_pages_have_a_target() {
    let mut broken = Vec::new();
    for Source { path, text } in sources(".md") {
        let own = root().join(&path);
        for link in local_links(&text) {
            let (file, name) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { own.clone() } else { own.with_file_name(file) };
            let is_valid = target.exists() && (name.is_empty() || has_anchor(&read(&target), name));
            if !is_valid {
                broken.push(format!("{path}: {link}"));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn files_named_in_the_documentation_exist() {
    let paths = paths();
    let is_top_level = |dir: &str| paths.iter().any(|path| path.split_once('/').is_some_and(|(top, _)| top == dir));
    let is_path = |name: &str| name.ends_with(".rs") || name.split_once('/').is_some_and(|(dir, _)| is_top_level(dir));
    // Pages may shorten the path of a file to its last parts.
    let exists =
        |name: &str| root().join(name).exists() || paths.iter().any(|path| path.ends_with(&format!("/{name}")));
    let mut missing = Vec::new();
    for Source { path, text } in sources(".md") {
        for name in prose(&text).into_iter().flat_map(|line| line.split('`').skip(1).step_by(2)) {
            if !name.contains(' ') && is_path(name) && !exists(name) {
                missing.push(format!("{path}: {name}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn pages_named_in_any_file_exist() {
    let paths = paths();
    let mut missing = Vec::new();
    for Source { path, text } in sources("") {
        // The beginning of a path is enough, such as the number of a decision.
        let unknown = named_pages(&text).into_iter().filter(|name| !paths.iter().any(|path| path.starts_with(*name)));
        missing.extend(unknown.map(|name| format!("{path}: {name}")));
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn links_anchors_and_names_of_pages_are_recognized() {
    let page = "## A `stop` task's end\n[a](b.md#c), [d](https://example.org)\n```sh\n# comment [e](f)\n```\n";
    assert!(has_anchor(page, "a-stop-tasks-end"));
    assert!(!has_anchor(page, "comment-ef"));
    assert_eq!(local_links(page), ["b.md#c"]);
    assert_eq!(named_pages("See ../docs/jobs.md. Not https://example.org/docs/jobs.md"), ["docs/jobs.md"]);
}
