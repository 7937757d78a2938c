//! The links of all Markdown files in the repository, and the site's table of contents. Links to other sites are not followed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use naru_tests::checkout;

/// Directories with the output of builds, or with the files of other projects.
const SKIPPED: [&str; 5] = ["build", "dist", "node_modules", "target", "vendor"];

/// The text of each Markdown file below `dir`, by its path.
fn pages(dir: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        let is_skipped = SKIPPED.contains(&name.as_str()) || (name.starts_with('.') && name != ".github");
        if entry.file_type().unwrap().is_dir() && !is_skipped {
            found.extend(pages(&path));
        } else if name.ends_with(".md") {
            let text = fs::read_to_string(&path).unwrap();
            found.insert(path, text);
        }
    }
    found
}

/// The lines outside fenced code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The destinations of the inline links and images that stay in the repository.
fn links(page: &str) -> Vec<&str> {
    let outside_code = prose(page).flat_map(|line| line.split('`').step_by(2));
    let destinations = outside_code.flat_map(|text| text.split("](").skip(1));
    destinations.filter_map(|rest| rest.split(')').next()).filter(|link| !link.contains(':')).collect()
}

/// The anchors of the headings, as GitHub and mdBook make them.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(page).filter(|line| line.starts_with('#')) {
        let mut name = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        name.retain(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_'));
        let (mut anchor, mut repeats) = (name.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
    }
    anchors
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let pages = pages(&checkout("").canonicalize().unwrap());
    let anchors: BTreeMap<_, _> = pages.iter().map(|(path, text)| (path, anchors(text))).collect();
    let mut dead = Vec::new();
    for (path, text) in &pages {
        for link in links(text) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.parent().unwrap().join(file) };
            let is_alive = target.canonicalize().is_ok_and(|target| {
                anchor.is_empty() || anchors.get(&target).is_some_and(|names| names.contains(anchor))
            });
            if !is_alive {
                dead.push(format!("{}: {link}", path.display()));
            }
        }
    }
    assert!(dead.is_empty(), "dead links:\n{}", dead.join("\n"));
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let docs = checkout("docs");
    let mut unlisted = pages(&docs);
    let summary = unlisted.remove(&docs.join("SUMMARY.md")).unwrap();
    for link in links(&summary) {
        unlisted.remove(&docs.join(link));
    }
    assert!(unlisted.is_empty(), "add to docs/SUMMARY.md: {:#?}", unlisted.keys());
}

#[test]
fn code_has_neither_links_nor_headings() {
    let page = "# `naru up`: a host's\n[`a`](a.md#b) `[c](d)` ![e](e.png) [f](https://f)\n```sh\n# [g](h)\n```\n## I\n## I\n";
    assert_eq!(links(page), ["a.md#b", "e.png"]);
    assert_eq!(Vec::from_iter(anchors(page)), ["i", "i-1", "naru-up-a-hosts"]);
}
