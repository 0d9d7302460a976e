//! Extracts the Rust code of README.md and docs/ into `OUT_DIR`, so that the tests compile it.
//!
//! A block without `fn main` becomes the body of an async `main`, and each is named after its page and line.
//!
//! * `guides.rs` is a program that contains the blocks of the README and the guides. Tests run each, and compare its output.
//! * `manual.rs` has one doctest for each block of the other pages. These must not need a server.

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use walkdir::WalkDir;

#[path = "tests/examples/markdown.rs"]
mod markdown;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=../README.md");
    println!("cargo::rerun-if-changed=../docs");
    // A package of this crate has no manual, and only the tests need one.
    if !Path::new("../docs").exists() {
        return Ok(());
    }
    let out = PathBuf::from(env::var("OUT_DIR")?);

    let (mut doctests, mut modules, mut arms) = (String::new(), String::new(), String::new());
    let docs = WalkDir::new("../docs").sort_by_file_name().into_iter();
    for entry in
        WalkDir::new("../README.md").into_iter().chain(docs.filter_entry(|entry| entry.file_name() != "adr"))
    {
        let path = entry?.into_path();
        if path.extension().is_none_or(|extension| extension != "md") {
            continue;
        }
        let page = path.strip_prefix("..")?.to_string_lossy();
        // Its blocks are excerpts of a project with other dependencies, which tests/examples/axum_shop.rs checks.
        if page == "docs/axum.md" {
            continue;
        }
        let prefix = page.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        for block in
            markdown::blocks(&fs::read_to_string(&path)?).iter().filter(|block| block.language == "rust")
        {
            let (line, code) = (block.line, program(&block.code));
            let module = format!("{prefix}_line_{line}");
            if markdown::GUIDES.iter().any(|(guide, _)| *guide == page) {
                writeln!(
                    modules,
                    "mod {module} {{\n{code}pub(super) fn run() -> super::Outcome {{ main() }}\n}}"
                )?;
                writeln!(arms, "(\"{page}:{line}\", {module}::run),")?;
            } else {
                // The exporter of docs/monitoring.md gets a free port.
                let code = code.replace(", 9464)", ", 0)");
                writeln!(doctests, "#[doc = {:?}]\nmod {module} {{}}", format!("```\n{code}```"))?;
            }
        }
    }
    fs::write(out.join("guides.rs"), format!("{modules}const BLOCKS: &[(&str, Main)] = &[\n{arms}];\n"))?;
    Ok(fs::write(out.join("manual.rs"), doctests)?)
}

/// Wraps a block in an async `main`, unless it has one.
fn program(code: &str) -> String {
    if code.contains("fn main(") {
        return code.to_owned();
    }
    format!(
        "#[tokio::main]\nasync fn main() -> Result<(), Box<dyn std::error::Error>> {{\n{code}Ok(())\n}}\n"
    )
}
