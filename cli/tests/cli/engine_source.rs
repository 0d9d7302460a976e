//! Where the engine URL comes from, and where its secrets do not go.

pub(crate) mod rotation;

use std::fs;

use leasehold_testkit::redis::Redis;

use crate::support::{Ended, Running, World};

const ENGINE: &str = "LEASEHOLD_ENGINE";
const FILE: &str = "LEASEHOLD_ENGINE_FILE";

/// Runs `line` with these variables instead of the world's engine.
fn ran(world: &World, variables: &[(&str, &str)], line: &str) -> Ended {
    let mut command = world.leasehold(&[]);
    command.args(shlex::split(line).unwrap()).env_remove(ENGINE).envs(variables.iter().copied());
    command.env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"));
    Running::start(command).end()
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn an_empty_or_ambiguous_source_is_refused() {
    let world = World::new();
    for (file, text) in [
        ("empty", "\n"),
        ("two", "sqlite:\nsesame\n"),
        ("relative", "sqlite:a.db\n"),
        ("noted", "sqlite:/dev/null/a.db #jobs\n"),
    ] {
        fs::write(world.path(file), text).unwrap();
    }
    for (variables, options, message) in [
        (&[(ENGINE, "")][..], "", "LEASEHOLD_ENGINE is empty"),
        (&[(ENGINE, " \n")], "", "LEASEHOLD_ENGINE is empty"),
        (&[(FILE, "")], "", "LEASEHOLD_ENGINE_FILE is empty"),
        (&[(ENGINE, "sqlite:"), (FILE, "two")], "", "are both set"),
        (&[(FILE, "redis://:sesame@127.0.0.1")], "", "is a URL"),
        (&[], "--engine ''", "`--engine` is empty"),
        (&[], "--engine sqlite: --engine-file two", "were both given"),
        (&[], "--engine-file missing", "cannot read the engine URL from `missing`"),
        (&[], "--engine-file empty", "exactly one line"),
        (&[], "--engine-file two", "exactly one line"),
        (&[], "--engine-file /dev/zero", "limit of 64 KiB"),
        (&[], "--engine-file noted", "has a comment"),
        (&[(ENGINE, "sqlite:a.db # jobs")], "", "followed by a comment"),
        (&[], "--engine-file relative", "use an absolute path"),
    ] {
        let ended = ran(&world, variables, &format!("run {options} job touch ran"));
        assert!(ended.code() == 64 && ended.err.contains(message), "{variables:?} {options}: {ended:?}");
        assert!(!ended.err.contains("sesame"), "{ended:?}");
    }
    assert!(!world.path("ran").exists() && !world.path(".local").exists());
    for line in ["engines", "schema postgres", "completions bash", "--engine sqlite: ls"] {
        assert_eq!(ran(&world, &[(ENGINE, "")], line).code(), 0, "{line}");
    }
}

#[test]
#[ignore = "needs redis"]
fn secrets_reach_neither_the_log_nor_a_command_that_must_not_have_them() {
    let (world, server) = (World::new(), Redis::start().unwrap());
    server.command(["ACL", "SETUSER", "me", "on", ">sesame", "~*", "&*", "+@all"]).unwrap();
    let url = format!("redis://me:sesame@{}", server.addr());
    fs::write(world.path("url"), format!("{url}\r\n")).unwrap();
    let nested = "job -c 'env; cd /; $LEASEHOLD run -n job true'";

    // A nested `leasehold` finds the lock busy, so it uses the same engine.
    for (variables, option) in [(&[(FILE, "url")][..], ""), (&[(ENGINE, "sqlite:")], "--engine-file url")] {
        let ended = ran(&world, variables, &format!("run -v {option} {nested}"));
        assert!(ended.code() == 75 && !ended.all().contains("sesame"), "{ended:?}");
        assert!(ended.err.contains(&format!("engine redis at {}", server.addr())), "{ended:?}");
    }
    assert_eq!(ran(&world, &[(FILE, "missing")], &format!("run --engine {url} {nested}")).code(), 75);

    let variables = [(ENGINE, &*url), ("CACHE", &url), ("REDISCLI_AUTH", "sesame"), ("PGPASSWORD", "kept")];
    let ended = ran(&world, &variables, &format!("run -v --no-engine-env {nested}"));
    assert!(!ended.all().contains("sesame") && ended.out.contains("PGPASSWORD=kept"), "{ended:?}");
    assert!(ended.code() == 64 && ended.err.contains("LEASEHOLD_ENGINE is empty"), "{ended:?}");

    for line in ["--help", "run --help", "man", "ls --json", "run job --ttl soon true"] {
        assert!(!ran(&world, &variables, line).all().contains("sesame"), "{line}");
    }
}

#[test]
#[ignore = "needs redis"]
fn a_password_in_the_arguments_leaves_the_process_list() {
    let (world, server) =
        (World::new(), Redis::builder().user("me", "on >sesame ~* &* +@all").start().unwrap());
    let url = format!("redis://me:sesame@{}", server.addr());
    let script = "cat /proc/$(cut -d ' ' -f 4 /proc/$PPID/stat)/cmdline /proc/$PPID/cmdline; env > env; $LEASEHOLD run -n job true";
    fs::write(world.path("script"), script).unwrap();
    for line in [
        "run --engine URL job",
        "--engine=URL run job",
        "run job --engine URL",
        "--engine URL run --engine URL job",
    ] {
        let ended = ran(&world, &[], &format!("{} -- sh script", line.replace("URL", &url)));
        // The nested call finds the lock busy, so the whole URL was used.
        assert!(ended.code() == 75 && ended.out.contains("redis://..."), "{line}: {ended:?}");
        assert!(!ended.out.contains("sesame"), "{line}: {ended:?}");
        assert_eq!(world.read("env").matches("sesame").count(), 1, "only LEASEHOLD_ENGINE has the URL");
    }
    let ended = ran(&world, &[], &format!("run --engine {url} --no-engine-env job -- env"));
    assert!(ended.code() == 0 && !ended.out.contains("sesame"), "{ended:?}");
    // The command's own arguments stay as they are.
    let ended = ran(&world, &[], &format!("run --engine {url} job -- echo --engine {url}"));
    assert_eq!(ended.out, format!("--engine {url}\n"));
}

#[test]
fn a_url_in_place_of_a_name_gets_a_warning_without_its_secret() {
    let world = World::new();
    let url = "postgres://me:sesame@127.0.0.1/db";
    for line in ["ls URL", "show URL", "show URL --json", "unlock URL", "run -v URL -- true"] {
        let ended = ran(&world, &[], &line.replace("URL", url));
        assert!(ended.code() == 0 && !ended.all().contains("sesame"), "{line}: {ended:?}");
        assert!(ended.err.starts_with("warning: ") && ended.err.contains("`--engine URL`"), "{ended:?}");
    }
    assert_eq!(ran(&world, &[], "run redis:migrate true").err, "");
}
