//! Extracts the `leasehold` command lines of a Markdown page. The binary's unit tests include this file too.

use std::path::{Path, PathBuf};

/// The root of the repository. Pages are read at run time, because they are not part of the package.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The arguments of each `leasehold` command in the page's code blocks.
pub(crate) fn of_page(page: &Path) -> Vec<Vec<String>> {
    of_text(&std::fs::read_to_string(page).unwrap_or_else(|e| panic!("{}: {e}", page.display())))
}

/// Reads shell blocks whole. In other blocks it reads crontab entries, `ExecStart=` and Kubernetes' `command: [...]`.
pub(crate) fn of_text(page: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    let mut lines = page.lines().map(str::trim);
    while let Some(tag) = lines.find_map(|line| line.strip_prefix("```")) {
        let block: Vec<_> = lines.by_ref().take_while(|line| !line.starts_with("```")).collect();
        let block = block.join("\n").replace("\\\n", " ");
        if !block.contains("leasehold") {
            continue;
        }
        if ["sh", "bash", "shell"].contains(&tag) {
            commands.extend(simple_commands(&block));
            continue;
        }
        for line in block.lines() {
            if let Some(list) = line.strip_prefix("command: ").filter(|list| list.starts_with('[')) {
                commands.push(serde_json::from_str(list).unwrap_or_else(|e| panic!("{line}: {e}")));
            } else if let Some(script) = line.strip_prefix("ExecStart=").or_else(|| cron_command(line)) {
                commands.extend(simple_commands(script));
            }
        }
    }
    commands.iter().filter_map(|words| arguments(words)).collect()
}

/// The part of a crontab entry after the schedule and, in a system crontab, the user.
fn cron_command(line: &str) -> Option<&str> {
    let is_schedule = |field: &str| field.chars().all(|c| c.is_ascii_digit() || "*/,-".contains(c));
    let fields: Vec<_> = line.split_whitespace().take(5).collect();
    let is_entry = line.starts_with('@') || fields.len() == 5 && fields.into_iter().all(is_schedule);
    line.find("leasehold ").filter(|_| is_entry).map(|at| &line[at..])
}

/// Splits a script into simple commands, without comments and redirections.
fn simple_commands(script: &str) -> Vec<Vec<String>> {
    let (mut commands, mut current) = (Vec::new(), String::new());
    let mut quote = None;
    let mut chars = script.chars().chain(['\n']).peekable();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (None | Some('"'), '\\') => current.extend([c].into_iter().chain(chars.next())),
            (None, '#') if current.is_empty() || current.ends_with(' ') => {
                while chars.next_if(|&c| c != '\n').is_some() {}
            }
            (None, '\n' | ';' | '|' | '&' | '(' | ')' | '<' | '>') => {
                let text = current.strip_suffix(" 2").filter(|_| c == '>').unwrap_or(&current);
                commands.push(shlex::split(text).unwrap_or_else(|| panic!("cannot split {text}")));
                current.clear();
            }
            _ => {
                if quote == Some(c) {
                    quote = None;
                } else if quote.is_none() && matches!(c, '\'' | '"') {
                    quote = Some(c);
                }
                current.push(c);
            }
        }
    }
    assert_eq!(quote, None, "unterminated quote in {script}");
    commands
}

/// The arguments of `leasehold`, if that is what the command runs.
fn arguments(words: &[String]) -> Option<Vec<String>> {
    const PREFIXES: [&str; 10] = ["sudo", "env", "exec", "time", "if", "then", "do", "while", "until", "!"];
    let start = words.iter().position(|word| !word.contains('=') && !PREFIXES.contains(&word.as_str()))?;
    match &words[start..] {
        [program, rest @ ..] if program.rsplit('/').next() == Some("leasehold") => Some(rest.to_vec()),
        [cargo, alias, rest @ ..] if cargo == "cargo" && alias == "leasehold" => Some(rest.to_vec()),
        [cargo, run, rest @ ..] if cargo == "cargo" && run == "run" => {
            let (options, rest) = rest.split_at(rest.iter().position(|word| word == "--")?);
            options.iter().any(|word| word == "leasehold-cli").then(|| rest[1..].to_vec())
        }
        _ => None,
    }
}
