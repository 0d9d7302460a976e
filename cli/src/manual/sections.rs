//! Turns the text that ends a command's `--help` into sections of its man page.
//!
//! In that text, an unindented line that ends with a colon is a heading. Each other line is a paragraph, an item that
//! starts with `- `, or a table row with two or more spaces after its term. A line that is indented further continues the
//! previous one.

use clap_mangen::roff::{Roff, bold, roman};

const EXAMPLES: &str = "EXAMPLES";

/// Appends the sections of `help` in the order that is usual for man pages.
pub(super) fn render(help: &str, roff: &mut Roff) {
    let mut sections = split(help);
    sections.sort_by_key(|(title, _)| match title.as_str() {
        "EXIT STATUS" => 0,
        "ENVIRONMENT" => 1,
        "SIGNALS" => 2,
        EXAMPLES => 4,
        _ => 3,
    });
    for (title, lines) in sections {
        roff.control("SH", [title.as_str()]);
        for line in lines {
            render_line(line, title == EXAMPLES, roff);
        }
    }
}

/// Returns the title and the lines of each section. Text before the first heading is under NOTES.
fn split(help: &str) -> Vec<(String, Vec<&str>)> {
    let mut sections: Vec<(String, Vec<&str>)> = Vec::new();
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        match (line.strip_suffix(':').filter(|_| !line.starts_with(' ')), sections.last_mut()) {
            (Some("Exit codes"), _) => sections.push(("EXIT STATUS".into(), Vec::new())),
            (Some(heading), _) => sections.push((heading.to_uppercase(), Vec::new())),
            (None, Some((_, lines))) => lines.push(line),
            (None, None) => sections.push(("NOTES".into(), vec![line])),
        }
    }
    sections
}

fn render_line(line: &str, in_examples: bool, roff: &mut Roff) {
    let text = line.trim();
    if line.starts_with("   ") {
        roff.text([roman(text)]);
    } else if let Some(item) = text.strip_prefix("- ") {
        roff.control("IP", [r"\(bu", "2"]).text([roman(item)]);
    } else if let Some((term, meaning)) = text.split_once("  ") {
        roff.control("TP", []).text([bold(term)]).text([roman(meaning.trim_start())]);
    } else if in_examples && line.starts_with(' ') {
        roff.control("TP", []).text([bold(text)]);
    } else {
        roff.control("PP", []).text([roman(text)]);
    }
}
