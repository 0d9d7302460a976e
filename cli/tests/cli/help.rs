//! The help, the completions and the man pages.

use crate::support::World;

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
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
    assert!(run.contains(".TH leasehold-run 1"), "{run}");
    assert_eq!(world.ran(&["man", "--dir", "man/man1"]).code(), 0);
    assert_eq!(world.read("man/man1/leasehold-run.1").trim_end(), run.trim_end());
    assert!(!world.path("man/man1/leasehold-guardian.1").exists());
    assert_eq!(world.ran(&["man", "--dir", "man/man1/leasehold.1/below"]).code(), 73);
}

/// The body of a section of a man page.
fn section<'a>(page: &'a str, title: &str) -> Option<&'a str> {
    page.split("\n.SH ").find_map(|section| {
        let (heading, body) = section.split_once('\n')?;
        (heading.trim_matches('"') == title).then_some(body)
    })
}

/// The words of roff source, without its requests and escapes.
fn words(roff: &str) -> Vec<String> {
    let escapes = [(r"\fB", ""), (r"\fR", ""), (r"\-", "-"), (r"\*(Aq", "'")];
    let text = escapes.iter().fold(roff.to_owned(), |text, (escape, plain)| text.replace(escape, plain));
    let lines = text.lines().filter(|line| !line.starts_with('.'));
    lines.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

#[test]
fn man_pages_have_the_exit_codes_environment_and_signals_of_the_help_as_sections() {
    const EXIT: (&str, &str) = ("EXIT STATUS", "Exit codes");
    const SIGNALS: (&str, &str) = ("SIGNALS", "Signals");
    const ALL: &[(&str, &str)] = &[EXIT, ("ENVIRONMENT", "Environment"), SIGNALS];
    let world = World::new();
    for (subcommand, sections) in [
        (&[][..], ALL),
        (&["run"], ALL),
        (&["elect"], ALL),
        (&["serve"], &[EXIT, SIGNALS]),
        (&["doctor"], &[EXIT]),
        (&["history"], &[EXIT]),
        (&["leader"], &[EXIT]),
        (&["check"], &[EXIT]),
        (&["move"], &[EXIT]),
        (&["token", "create"], &[]),
    ] {
        let page = world.ran(&[&["man"][..], subcommand].concat()).out;
        let help = world.ran(&[subcommand, &["--help"][..]].concat()).out;
        for (title, heading) in sections {
            let body = section(&page, title).unwrap_or_else(|| panic!("no {title} in {page}"));
            let (_, rest) = help.split_once(&format!("\n{heading}:\n")).unwrap();
            let expected: Vec<_> = rest.split("\n\n").next().unwrap().split_whitespace().collect();
            assert_eq!(words(body), expected, "{subcommand:?}");
        }
        assert_eq!(section(&page, "EXTRA"), None);
        assert_eq!(section(&page, "SEE ALSO").is_some(), !subcommand.is_empty(), "{page}");
    }
    let run = world.ran(&["man", "run"]).out;
    assert!(section(&run, "EXIT STATUS").unwrap().contains(".TP\n\\fB76\\fR\nthe lock was lost"), "{run}");
    assert!(section(&run, "ENVIRONMENT").unwrap().contains(".TP\n\\fBLEASEHOLD_TOKEN\\fR\n"), "{run}");
}
