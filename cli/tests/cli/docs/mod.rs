//! The examples of the manual run. [`guides`] and [`engines`] run whole shell blocks. This file runs single command lines: those of the reference,
//! and of crontabs and systemd units. `src/args/documented.rs` parses those of all pages.

mod engines;
pub(crate) mod examples;
pub(crate) mod guides;
mod run;

use std::fs;

use crate::support::{Running, World};

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn the_documented_command_lines_run() {
    let mut count = 0;
    for page in
        ["docs/command.md", "docs/scheduled-jobs.md", "docs/reference/run.md", "docs/reference/jobs.md"]
    {
        for arguments in examples::of_page(&examples::root().join(page)) {
            // These run until interrupted, take many seconds, or need a leader or a DynamoDB URL.
            let has = |word: &str| arguments.iter().any(|argument| argument == word);
            let skipped = ["watch", "top", "elect", "bench", "leader", "dynamodb"];
            if skipped.into_iter().any(has) || has("serve") && !has("run") {
                continue;
            }
            let (world, arguments) = (World::new(), local(arguments));
            if arguments.iter().any(|word| word == "run") {
                install_stubs(&world, &arguments);
            }
            let mut command = world.leasehold(&[]);
            command.args(&arguments).env("PATH", world.path(""));
            let ended = Running::start(command).end();
            // No job has run in this world.
            let code = i32::from(arguments.iter().any(|word| word == "--max-age"));
            assert_eq!(ended.code(), code, "{page}: {arguments:?}: {ended:?}");
            count += 1;
        }
    }
    assert!(count >= 25, "only {count} command lines were run");
}

/// Drops the engine options, so that the test's SQLite file is used, and moves absolute paths into its directory.
fn local(arguments: Vec<String>) -> Vec<String> {
    let (mut words, mut local) = (arguments.into_iter(), Vec::new());
    while let Some(word) = words.next() {
        if !word.starts_with("--engine") {
            local.push(if word.starts_with('/') { format!(".{word}") } else { word });
        } else if !word.contains('=') {
            words.next();
        }
    }
    local
}

/// Links every word that could name a program to `true`. The words of a redirection are left out, because the command writes there.
fn install_stubs(world: &World, arguments: &[String]) {
    for word in arguments.iter().flat_map(|argument| argument.split('>').next().unwrap().split_whitespace()) {
        if !word.starts_with(['-', '/']) && !word.contains("..") {
            let path = world.path(word);
            // A word may occur twice, or be the directory of another. A missing stub fails the run.
            let _ = fs::create_dir_all(path.parent().unwrap());
            let _ = std::os::unix::fs::symlink("/bin/true", path);
        }
    }
}
