//! What the help says.

use crate::world::World;

#[test]
fn help() {
    let world = World::new();
    let mut all = String::new();
    for arguments in [
        &["--help"][..],
        &["run", "-h"],
        &["run", "--help"],
        &["history", "-h"],
        &["ls", "-h"],
        &["watch", "-h"],
        &["unlock", "--help"],
        &["serve", "--help"],
        &["token", "create", "-h"],
        &["simulate", "--help"],
    ] {
        let ended = world.ran(arguments);
        assert_eq!((ended.code(), ended.err.as_str()), (0, ""));
        all.push_str(&format!("$ leasehold {}\n{}\n", arguments.join(" "), ended.out));
    }
    insta::assert_snapshot!(all);
}

#[test]
fn completions_cover_the_visible_subcommands_and_options() {
    let world = World::new();
    for shell in ["bash", "zsh", "fish"] {
        let script = world.ran(&["completions", shell]).out;
        assert!(
            ["unlock", "no-wait", "engine-file", "once-per", "max-age"]
                .iter()
                .all(|word| script.contains(word)),
            "{script}"
        );
        assert!(!script.contains("guardian"), "{shell}");
    }
}

#[test]
fn man_pages_are_printed_or_installed() {
    let world = World::new();
    assert!(world.ran(&["man"]).out.contains(".TH leasehold 1"));
    let run = world.ran(&["man", "run"]).out;
    assert!(run.contains(".TH leasehold-run 1") && run.contains("Exit codes"), "{run}");
    assert_eq!(world.ran(&["man", "--dir", "man/man1"]).code(), 0);
    assert_eq!(world.read("man/man1/leasehold-run.1").trim_end(), run.trim_end());
    assert!(!world.path("man/man1/leasehold-guardian.1").exists());
    assert_eq!(world.ran(&["man", "--dir", "man/man1/leasehold.1/below"]).code(), 73);
}
