//! The default engine is refused where it is known to be the wrong one.

use crate::docs::guides::Terminal;
use crate::support::Ended;

fn ran(terminal: &Terminal, line: &str) -> Ended {
    terminal.start(line).end()
}

#[test]
fn a_job_or_an_election_needs_a_named_engine() {
    let terminal = Terminal::new();
    let calls = [
        "run a --schedule @daily --timezone UTC --polling",
        "run b --once-per 1h",
        "run c --once-for v1",
        "run d --record",
        "run outer -- leasehold run e --once-for v1",
    ];
    for call in calls.into_iter().chain(["elect f --address a:1"]) {
        let ended = ran(&terminal, &format!("leasehold -q {call} -- echo ran"));
        assert!(ended.code() == 64 && ended.out.is_empty(), "{call}: {ended:?}");
        assert!(ended.err.contains("`--engine sqlite:`"), "{call}: {ended:?}");
    }
    let named = calls.map(|call| format!("LEASEHOLD_ENGINE=sqlite: leasehold {call}"));
    let others = [
        "leasehold --engine sqlite: run g --record",
        "leasehold run outer -- env LEASEHOLD_ENGINE=sqlite: leasehold run h --record",
        "leasehold run outer -- leasehold run --engine sqlite: middle -- leasehold run i --record",
        "leasehold run outer -- leasehold run plain",
    ];
    for call in named.iter().map(String::as_str).chain(others) {
        let ended = ran(&terminal, &format!("{call} -- echo ran"));
        assert_eq!((ended.code(), &*ended.out), (0, "ran\n"), "{call}: {ended:?}");
    }
    // The named engine is the default one.
    assert!(ran(&terminal, "leasehold history c").out.contains("v1"));
}

#[test]
fn the_default_is_refused_if_the_libraries_lock_elsewhere() {
    let terminal = Terminal::new();
    for (url, remedy) in [
        ("redis://:sesame@127.0.0.1:1", "the same URL"),
        ("sqlite:other.db", "the same URL"),
        ("config:leasehold.toml", "the same URL"),
        ("http://127.0.0.1:1", "`leasehold://HOST:PORT`"),
        ("leasehold://127.0.0.1:1?token=sesame", "`leasehold://HOST:PORT`"),
    ] {
        for call in ["run a echo ran", "ls", "show a", "history", "leader a", "unlock a"] {
            let ended = ran(&terminal, &format!("LEASEHOLD_URL='{url}' leasehold -q {call}"));
            assert!(ended.code() == 64 && ended.out.is_empty(), "{url} {call}: {ended:?}");
            assert!(ended.err.contains(remedy) && !ended.err.contains("sesame"), "{url} {call}: {ended:?}");
            assert!(ended.err.contains("pass `--engine sqlite:` to keep the default"), "{ended:?}");
        }
    }
    assert!(!terminal.world.path(".local").exists());
    for variables in [
        "LEASEHOLD_URL=",
        "LEASEHOLD_URL=sqlite:",
        "LEASEHOLD_URL=sqlite:$HOME/.local/state/leasehold/locks.db",
        "LEASEHOLD_URL=memory:",
        "LEASEHOLD_URL=redis://127.0.0.1:1 LEASEHOLD_ENGINE=sqlite:",
    ] {
        let ended = ran(&terminal, &format!("{variables} leasehold run a -- leasehold run b echo ran"));
        assert_eq!((ended.code(), &*ended.out), (0, "ran\n"), "{variables}: {ended:?}");
    }
    terminal
        .script("leasehold.toml", "engines.a.url = 'sqlite:'\nroutes = [{ pattern = '**', engine = 'a' }]");
    let checked = ran(&terminal, "LEASEHOLD_URL=redis://127.0.0.1:1 leasehold check");
    assert_eq!(checked.code(), 0, "{checked:?}");
}

#[cfg(feature = "server")]
#[test]
fn the_service_refuses_the_default_only_beside_an_engines_url() {
    let terminal = Terminal::new();
    let serve =
        |url| terminal.start(&format!("LEASEHOLD_URL={url} exec leasehold serve --listen 127.0.0.1:0"));
    let ended = serve("redis://127.0.0.1:1").end();
    assert!(ended.code() == 64 && ended.err.contains("LEASEHOLD_URL names the engine"), "{ended:?}");
    for url in
        ["http://127.0.0.1:1", "leaseholds://127.0.0.1:1", "localhost:1,localhost:2", "redis:1", "sqlite:"]
    {
        serve(url).says("listening on ");
    }
}

#[test]
fn the_systemd_unit_has_a_default_engine_that_the_environment_overrides() {
    let terminal = Terminal::new();
    terminal.script("bin/serving", "echo $1 ${LEASEHOLD_ENGINE-unset}");
    let unit =
        std::fs::read_to_string(crate::docs::examples::root().join("server/leasehold.service")).unwrap();
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    let command = command.replace("/usr/local/bin/leasehold", "serving");
    for (variable, expected) in [
        ("", "serve sqlite:/var/lib/leasehold-service/service.db\n"),
        ("LEASEHOLD_ENGINE=redis://a", "serve redis://a\n"),
        ("LEASEHOLD_ENGINE_FILE=a", "serve unset\n"),
        ("LEASEHOLD_CONFIG=a", "serve unset\n"),
    ] {
        assert_eq!(ran(&terminal, &format!("{variable} {command}")).out, expected);
    }
}
