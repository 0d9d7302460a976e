//! `leasehold advise` by options and by piped answers. The unit tests cover every path of the tree.

use std::fs::{self, File};

use serde_json::{Value, json};

use crate::support::{Ended, Running, World};

fn advise(options: &str, answers: &str) -> Ended {
    let world = World::new();
    fs::write(world.path("answers"), answers).unwrap();
    let mut command = world.leasehold(&["advise"]);
    // The advice must not depend on the configured engine.
    command.args(options.split_whitespace()).env("LEASEHOLD_ENGINE", "");
    command.stdin(File::open(world.path("answers")).unwrap());
    Running::start(command).end()
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn answers_and_options_give_the_same_advice() {
    let asked = advise("", "none\n1\nyes\r\nredis, PostgreSQL");
    insta::assert_snapshot!(asked.all());
    let given = advise("--second-holder damage --speed critical --running redis,postgres", "");
    assert_eq!((given.code(), &given.out, given.err.as_str()), (0, &asked.out, ""));
    assert_eq!(advise("--speed critical", "damage\n3 1\n").out, asked.out);
}

#[test]
fn an_alternative_ends_the_questions() {
    let ended = advise("", "transaction\n");
    assert!(ended.code() == 0 && ended.out.starts_with("No lock is needed: use a transaction."), "{ended:?}");
    let advice: Value = serde_json::from_str(&advise("--alternative queue --json", "").out).unwrap();
    assert_eq!(
        json!([advice["lock_needed"], advice["alternative"], advice["url"]]),
        json!([false, "queue", null])
    );
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn json_has_the_url_the_ttl_and_the_commands() {
    let ended = advise("--json --second-holder nuisance --speed critical", "none\n");
    insta::assert_snapshot!(ended.out);
}

#[test]
fn a_missing_or_invalid_answer_is_a_usage_error() {
    for (answers, message) in [
        ("", "pass `--alternative` with one of idempotence, "),
        ("none\ndamage\n", "pass `--speed` with one of critical, normal"),
        (
            "none\n\u{1b}[2J\ndamage\n",
            "`\\u{1b}[2J` is not an answer; enter a number from 1 to 2, or one of damage, ",
        ),
        (&"x".repeat(1 << 20), "is not an answer"),
    ] {
        let ended = advise("", answers);
        assert!(ended.code() == 64 && ended.out.is_empty() && ended.err.contains(message), "{ended:?}");
        assert!(ended.err.len() < 2000, "{ended:?}");
    }
}
