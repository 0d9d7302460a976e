//! Checks the relative links and anchors of every Markdown file in the repository.

use std::fs;
use std::path::Path;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use walkdir::{DirEntry, WalkDir};

use crate::root;

#[test]
fn every_relative_link_resolves() {
    let broken = broken_links(&root());
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn a_missing_file_or_heading_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let links = "[1](b.md#the-get_lock-engine) [2](b.md#limits-1) [3](#top) [4](https://example.com/c.md)\n\
                 [5](c.md) [6](b.md#limits-2) ![7](chart.svg) `[8](code.md)`";
    fs::write(directory.path().join("a.md"), format!("# Top\n{links}")).unwrap();
    fs::write(directory.path().join("b.md"), "# The `GET_LOCK` engine!\n## Limits\n## Limits").unwrap();
    assert_eq!(broken_links(directory.path()), ["a.md: c.md", "a.md: b.md#limits-2", "a.md: chart.svg"]);
}

/// Returns each broken link under `root`, as `PAGE: TARGET`.
fn broken_links(root: &Path) -> Vec<String> {
    let mut broken = Vec::new();
    for entry in WalkDir::new(root).sort_by_file_name().into_iter().filter_entry(is_source) {
        let path = entry.unwrap().into_path();
        if !is_markdown(&path) {
            continue;
        }
        let page = path.strip_prefix(root).unwrap();
        let is_rustdoc = page.iter().any(|part| part == "src");
        for event in Parser::new_ext(&fs::read_to_string(&path).unwrap(), Options::ENABLE_TABLES) {
            let Event::Start(Tag::Link { dest_url: target, .. } | Tag::Image { dest_url: target, .. }) =
                event
            else {
                continue;
            };
            // rustdoc checks its own links to items.
            let is_file = !target.contains(':') && (!is_rustdoc || target.contains(".md"));
            if is_file && !resolves(&path, &target) {
                broken.push(format!("{}: {target}", page.display()));
            }
        }
    }
    broken
}

/// Skips hidden directories and build output.
pub(crate) fn is_source(entry: &DirEntry) -> bool {
    let name = entry.file_name().to_string_lossy();
    entry.depth() == 0
        || !(name.starts_with('.')
            || name == "target"
            || name == "node_modules"
            || entry.path().join("CACHEDIR.TAG").exists())
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

fn resolves(page: &Path, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let file = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    file.exists()
        && (anchor.is_empty()
            || !is_markdown(&file)
            || anchors(&fs::read_to_string(file).unwrap()).iter().any(|found| found == anchor))
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(page: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    let mut text = String::new();
    for event in Parser::new(page) {
        match event {
            Event::Start(Tag::Heading { .. }) => text.clear(),
            Event::Text(part) | Event::Code(part) => text += &part,
            Event::End(TagEnd::Heading(_)) => {
                let dropped = |c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_');
                let slug = text.to_lowercase().replace(' ', "-").replace(dropped, "");
                let mut candidates = [slug.clone()].into_iter().chain((1..).map(|n| format!("{slug}-{n}")));
                anchors.push(candidates.find(|anchor| !anchors.contains(anchor)).unwrap());
            }
            _ => {}
        }
    }
    anchors
}
