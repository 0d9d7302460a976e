//! The pages about `leasehold run`, jobs and installing. [`super::guides`] runs the other examples of the guide to jobs.

use std::fs;

use serde_json::Value;

use super::examples::root;
use super::guides::{Terminal, shell_blocks};

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

#[test]
fn the_guide_runs_its_commands_under_their_locks() {
    let terminal = Terminal::new();
    for program in ["report.sh", "deploy.sh", "dump", "upload", "export.sh"] {
        terminal.script(program, "echo $0 ${LEASEHOLD_NAME:-unlocked} >> ran");
    }
    let engine = format!("sqlite:{}", terminal.world.path("shared.db").display());
    fs::write(terminal.world.path("engine"), &engine).unwrap();
    let mut held = terminal.world.fifo("held");
    let _holder = terminal.start("exec leasehold run deploy -c 'echo > held; exec sleep 600'");
    held.line();

    let places = [
        ("postgres://app@db.example.com/app?schema=leasehold", engine),
        ("/etc/leasehold/engine", "engine".to_owned()),
    ];
    // Some of the other subcommands run until they are interrupted, so `super` runs that block line by line.
    for block in
        shell_blocks("docs/command.md").iter().filter(|block| !block.code.contains("leasehold watch"))
    {
        terminal.check(block, &places);
    }
    let ran = "./report.sh report\n./report.sh report\n./dump backup\n./upload unlocked\n\
               ./dump backup\n./upload backup\n./export.sh exports\n";
    assert_eq!(terminal.world.read("ran"), ran);
    assert!(terminal.world.path("shared.db").exists());
}

#[test]
fn the_reference_of_run_locks_what_it_says() {
    let terminal = Terminal::new();
    for program in ["train", "deploy", "repair", "backup.sh"] {
        terminal.script(program, "echo $LEASEHOLD_NAME >> ran");
    }
    // macOS has no flock.
    terminal.script("bin/flock", r#"shift; exec "$@""#);
    terminal.follow("docs/reference/run.md", &[]);
    assert_eq!(terminal.world.read("ran"), "gpu/0\nstaging/blue\ngpu\ngpu/2\nbackup\n");
}

#[test]
fn the_other_references_print_what_they_show() {
    Terminal::for_jobs("docs/reference/jobs.md").follow("docs/reference/jobs.md", &[]);
    for page in ["environment", "json"] {
        Terminal::new().follow(&format!("docs/reference/{page}.md"), &[]);
    }
}

#[test]
fn only_the_right_example_repeats_a_stopped_job() {
    let (terminal, blocks) =
        (Terminal::for_jobs("docs/scheduled-jobs.md"), shell_blocks("docs/scheduled-jobs.md"));
    let calls: Vec<_> =
        blocks.iter().flat_map(|block| block.code.lines()).filter(|line| line.contains("trap")).collect();
    let [wrong, right] = calls[..] else { panic!("{calls:?}") };
    for (call, code, repeated) in [(wrong, 0, ""), (right, 1, "orders\ncustomers\n")] {
        let stopped = terminal.start(&call.replace("echo orders", "kill $$")).end();
        assert_eq!((stopped.code(), stopped.out.as_str()), (code, ""), "{call}");
        assert_eq!(terminal.start(call).end().out, repeated, "{call}");
    }
}

#[test]
fn every_variable_of_the_help_has_an_entry() {
    let page = read("docs/reference/environment.md");
    let help = read("cli/src/help/common.txt") + &read("cli/src/help/environment.txt");
    let names = help.split(|c: char| !c.is_ascii_uppercase() && c != '_');
    for name in names.filter(|name| name.starts_with("LEASEHOLD_")) {
        assert!(page.contains(&format!("### `{name}`")) || page.contains(&format!("| `{name}` |")), "{name}");
    }
}

#[test]
fn the_json_keys_of_locks_and_jobs_are_documented() {
    fn check(value: &Value, page: &str) {
        match value {
            Value::Array(items) => items.iter().for_each(|item| check(item, page)),
            Value::Object(object) => {
                for (key, value) in object {
                    assert!(
                        page.contains(&format!("`{key}`")) || page.contains(&format!(".{key}`")),
                        "{key}"
                    );
                    check(value, page);
                }
            }
            _ => {}
        }
    }
    let (terminal, page) = (Terminal::new(), read("docs/reference/json.md"));
    for line in ["run job --schedule @daily --timezone UTC -- leasehold ls", "history job"] {
        let ended = terminal.start(&format!("leasehold --engine sqlite: {line} --json")).end();
        check(&serde_json::from_str(&ended.out).unwrap(), &page);
    }
}

/// `.ci/release-check` runs the page's first line that starts with certain words, so no earlier section may have such a line.
#[test]
fn the_installation_commands_are_those_that_ci_runs() {
    let (page, workflow) = (read("docs/installing.md"), read(".github/workflows/platforms.yml"));
    let (from_source, _) = page.split_once("\n## Release files\n").unwrap();
    for start in ["sha256sum", "mkdir ", "sudo dpkg", "pip install", "npm install"] {
        assert!(!from_source.contains(&format!("\n{start}")), "{start}");
    }
    for command in [
        " ./clients/python\n",
        "clients/java/build\n",
        "node clients/node/pack.mjs dist\n",
        "npm ci && npm pack --pack-destination ../../dist",
    ] {
        assert!(from_source.contains(command) && workflow.contains(command), "{command}");
    }
}
