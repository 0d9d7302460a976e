//! `ls`, `show` and `engines`.

use crate::support::{Fifo, Running, World};

/// A writer with a waiter behind it, and a semaphore with one of three permits taken.
fn busy(world: &World) -> (Fifo, [Running; 3]) {
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let script = "echo in > steps; read go < gate";
    let writer = world.run(&["--payload", "-x", "inventory/42"], script);
    assert_eq!(steps.line(), "in");
    let permit = world.run(&["--permits", "1/3", "--payload", "10.0.0.7:80", "uploads"], script);
    assert_eq!(steps.line(), "in");
    let mut waiter = world.run(&["--shared", "inventory/42"], "true");
    waiter.says("waiting for");
    (gate, [writer, permit, waiter])
}

#[test]
fn locks_as_json() {
    let world = World::new();
    let _busy = busy(&world);
    let (all, one) = (world.ran(&["ls", "--json"]), world.ran(&["show", "uploads", "--json"]));
    world.redacted().bind(|| {
        insta::assert_snapshot!("ls_json", all.out);
        insta::assert_snapshot!("show_json", one.out);
    });
    assert_eq!((all.err, one.err), (String::new(), String::new()));
    let none = world.ran(&["ls", "no-such-prefix", "--json"]);
    assert_eq!((none.out.as_str(), none.err.as_str()), ("[]\n", ""));
}

#[test]
fn locks_as_tables() {
    let world = World::new();
    let _busy = busy(&world);
    let columns = |text: &str, keep: &[usize]| -> Vec<Vec<String>> {
        let cells = |line: &str| -> Vec<String> {
            line.split("  ").map(str::trim).filter(|c| !c.is_empty()).map(str::to_owned).collect()
        };
        text.lines().map(|l| keep.iter().filter_map(|&at| cells(l).get(at).cloned()).collect()).collect()
    };
    let all = world.ran(&["ls"]).out;
    assert_eq!(
        columns(&all, &[0, 1, 6]),
        [["NAME", "MODE", "WAITING"], ["inventory/42", "exclusive", "1"], ["uploads", "1 of 3", "0"]]
    );
    let one = world.ran(&["show", "inventory/42"]).out;
    assert_eq!(columns(&one, &[0, 1]), [["STATE", "MODE"], ["holds", "exclusive"], ["waits", "shared"]]);
    assert_eq!(columns(&world.ran(&["ls", "up"]).out, &[0]), [["NAME"], ["uploads"]]);
    let engine = format!("sqlite at {} (from LEASEHOLD_ENGINE)", world.path("locks.db").display());
    assert_eq!(world.ran(&["ls", "x"]).err, format!("leasehold: no locks start with `x` on {engine}\n"));
    for (name, permits) in [("all", "3/3"), ("one", "1/1"), ("uploads", "2/3")] {
        assert_eq!(world.ran(&["run", "--at-least", "1h", "--permits", permits, name, "true"]).code(), 0);
    }
    let modes = columns(&world.ran(&["ls"]).out, &[1]).concat();
    assert_eq!(modes, ["MODE", "exclusive", "exclusive", "exclusive", "3 of 3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn holders_that_are_not_working_are_named_as_such() {
    let (world, hour) = (World::new(), std::time::Duration::from_secs(3600));
    let client = leasehold::connect(&format!("sqlite:{}", world.path("locks.db").display())).await.unwrap();
    let mutex = |name| client.mutex(name).unwrap().ttl(hour);
    mutex("db").payload("migration 7").reserve(hour).await.unwrap().unwrap();
    mutex("cron").at_least(hour).lock().await.unwrap().release().await.unwrap();
    // These are the two claims of a standby that has been granted the lock.
    let _standby = mutex("boss").payload("a:80").lock().await.unwrap();
    let marker =
        client.rwlock("boss#leasehold-queued").unwrap().ttl(hour).payload("a:80").read().await.unwrap();
    assert_eq!(world.ran(&["leader", "boss"]).code(), 3);
    for (name, state) in
        [("db", "reserved until 2"), ("cron", "minimum hold until 2"), ("boss", "standby, no leader")]
    {
        for command in ["ls", "show"] {
            let text = world.ran(&[command, name]).out;
            assert!(text.contains(state) && text.contains("REQUESTED") && !text.contains('#'), "{text}");
            assert_eq!(text.contains("migration 7"), name == "db", "{text}");
        }
    }
    marker.release().await.unwrap();
    assert!(["ls", "show"].iter().all(|command| !world.ran(&[command, "boss"]).out.contains("standby")));
}

/// What `watch` says goes into a FIFO, for it does not end by itself.
pub(crate) fn watching(world: &World, options: &[&str]) -> (Fifo, Running) {
    let said = world.fifo("said");
    let mut command = world.leasehold(&["watch", "--every", "50ms"]);
    let end = std::fs::OpenOptions::new().read(true).write(true).open(world.path("said")).unwrap();
    command.args(options).stdout(end);
    (said, Running::start(command))
}

#[test]
fn changes_as_they_happen() {
    let world = World::new();
    let (mut said, mut watch) = watching(&world, &["inv"]);
    watch.says("no locks start with `inv` on sqlite");
    watch.says("; watching");
    let (gate, others) = busy(&world);
    let mut told = vec![said.line(), said.line()];
    // Both go; whether the reader is seen to hold in between depends on when it is looked.
    gate.say("go");
    gate.say("go");
    for other in others {
        assert_eq!(other.end().code(), 0);
    }
    while told.iter().filter(|line| line.contains(" no longer ")).count() < 2 {
        told.push(said.line());
    }
    watch.signal(nix::sys::signal::Signal::SIGTERM);
    let first = told.first().unwrap();
    assert!(first.starts_with("inventory/42  ") && first.contains(" holds: exclusive, token "), "{told:?}");
    assert!(told[1].ends_with(" waits: shared"), "{told:?}");
    assert!(told[2].contains("no longer holds, token "), "{told:?}");
}

#[test]
fn changes_as_json() {
    let world = World::new();
    let _busy = busy(&world);
    let (mut said, watch) = watching(&world, &["--json", "inventory"]);
    let lines = [said.line(), said.line()].join("\n");
    watch.signal(nix::sys::signal::Signal::SIGTERM);
    world.redacted().bind(|| insta::assert_snapshot!("watch_json", lines));
}

#[test]
fn nobody_watches_too_often_or_for_nobody() {
    let world = World::new();
    let ended = world.ran(&["watch", "--every", "1ms"]);
    assert_eq!((ended.code(), ended.out.as_str()), (64, ""));
    assert!(ended.err.contains("`--every` must be at least 50 ms"), "{ended:?}");
    // A reader that goes away ends it, at the next change.
    let (gate, [writer, ..]) = busy(&world);
    let mut command = world.leasehold(&["watch", "--every", "50ms"]);
    let (reader, end) = std::io::pipe().unwrap();
    command.stdout(end);
    drop(reader);
    assert_eq!(Running::start(command).end().code(), 0);
    gate.say("go");
    drop(writer);
}

#[test]
fn nothing_is_said_as_nothing() {
    let world = World::new();
    let said = [&["ls"][..], &["ls", "--json"], &["show", "demo"], &["show", "demo", "--json"]]
        .map(|arguments| format!("{arguments:?}\n{}", world.ran(arguments).all()));
    world.redacted().bind(|| insta::assert_snapshot!(said.join("\n")));
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn engines() {
    let world = World::new();
    let tables = world.ran(&["engines"]).out;
    assert!(tables.lines().all(|line| line.chars().count() <= 100), "{tables}");
    insta::assert_snapshot!("engines", tables);
    insta::assert_snapshot!("engines_json", world.ran(&["engines", "--json"]).out);
}

#[test]
fn another_callers_text_forms_no_command_of_a_ci_system() {
    let (world, name, text) =
        (World::new(), "::error::x", "##vso[a] ##[b] ##teamcity[c]\n::error::d\u{202e}");
    assert_eq!(world.ran(&["reserve", name, "--for", "1h", "--payload", text]).code(), 0);
    assert_eq!(world.ran(&["run", "##[job]", "--once-for", "##[key]", "true"]).code(), 0);
    for words in [&["ls"][..], &["show", name], &["run", "-n", name, "true"], &["history"]] {
        let all = world.ran(words).all();
        assert!(all.contains("\\[") || all.contains("\\::error"), "{all}");
        assert!(
            !["##vso[", "##[", "##teamcity[", "\n::", "\u{202e}"].iter().any(|it| all.contains(it)),
            "{all}"
        );
    }
    let shown = world.ran(&["show", name, "--json"]).out;
    assert!(shown.contains(r#""::error::x""#) && shown.contains("##vso[a] ##[b] ##teamcity[c]"), "{shown}");
    assert!(world.ran(&["reserve", "pool", "--one-of", "##[a]", "--for", "1h"]).out.starts_with("##[a] "));
}
