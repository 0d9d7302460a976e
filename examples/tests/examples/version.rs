//! Checks that every file that names leasehold's version agrees with Cargo.toml. Cargo checks the crates' own dependencies.

use std::fs;

use walkdir::WalkDir;

use crate::links::is_source;
use crate::{page, root};

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn every_manifest_has_the_version() {
    for (path, before) in [
        ("CHANGELOG.md", "\n## "),
        ("clients/java/pom.xml", "<revision>"),
        ("clients/typescript/package.json", "\"version\": \""),
        ("clients/typescript/package-lock.json", "\"version\": \""),
        ("docs/java.md", "<version>"),
        ("docs/spring-boot.md", "<version>"),
        ("examples/inventory/pom.xml", "<leasehold.version>"),
        ("server/openapi.json", "\"version\": \""),
    ] {
        assert_eq!(versions_after(&page(path), before).next(), Some(VERSION), "{path}");
    }
}

#[test]
fn every_archive_and_image_is_named_with_the_version() {
    let mut found = Vec::new();
    for entry in WalkDir::new(root()).into_iter().filter_entry(is_source) {
        let path = entry.unwrap().into_path();
        if path.extension().is_some_and(|extension| extension == "md" || extension == "yaml") {
            let text = fs::read_to_string(&path).unwrap();
            for before in ["leasehold-", "leasehold_", "leasehold:", "leasehold-native-", "-gnu-"] {
                found.extend(versions_after(&text, before).map(|version| (path.clone(), version.to_owned())));
            }
        }
    }
    assert!(!found.is_empty());
    found.retain(|(_, version)| version != VERSION);
    assert!(found.is_empty(), "the version is {VERSION}, but: {found:#?}");
}

/// Each number of the form 1.2.3 that directly follows `before`.
fn versions_after<'a>(text: &'a str, before: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(before)
        .skip(1)
        .filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit() && c != '.').next())
        .map(|number| number.trim_end_matches('.'))
        .filter(|number| number.split('.').count() == 3)
}
