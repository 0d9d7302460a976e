//! Which skips warn under `--quiet`.

use nix::sys::signal::Signal;

use super::{Gated, assert_ends, ran};
use crate::support::World;

#[test]
fn one_of_several_late_callers_warns_unless_they_poll() {
    // The fifth Monday of a February comes once in 28 years.
    let (world, job) = (World::new(), ["-q", "job", "--schedule", "0 3 * 2 MON#5", "--timezone", "UTC"]);
    assert_eq!(world.run(&job, "true").end().err, "");
    assert_eq!(world.run(&[&job[..], &["--polling"]].concat(), "false").end().err, "");
    let messages = [(); 4].map(|()| world.run(&job, "false")).map(|caller| caller.end().err).concat();
    assert!(messages.lines().count() == 1 && messages.contains("another time zone"), "{messages}");
}

#[test]
fn a_busy_lock_is_quiet_only_for_the_same_work() {
    let mut gated = Gated::new();
    assert_ends(ran(&gated.world, "run failed --once-for k --at-least 1h false"), 1, "");
    let dead = gated.start("dead --once-per 1d --at-most-once");
    dead.signal(Signal::SIGKILL);
    dead.end();
    let _holders =
        ["dead", "plain", "keyed --once-for k", "recorded --record"].map(|options| gated.start(options));
    let callers = [
        ("keyed --once-for k", ""),
        ("recorded --record", ""),
        ("plain", ""),
        ("keyed --once-for l", "another occurrence or key"),
        ("plain --once-per 1d", "another purpose"),
        ("plain --record", "another purpose"),
        ("failed --once-for k", "minimum hold of a failed attempt"),
        ("dead --once-per 1d", "(no end recorded)"),
    ]
    .map(|(options, text)| {
        let options: Vec<_> = options.split(' ').chain(["-q", "-n", "-E", "0"]).collect();
        (gated.world.run(&options, "false"), text)
    });
    for (caller, text) in callers {
        let ended = caller.end();
        assert_eq!(ended.err.is_empty(), text.is_empty(), "{text}: {ended:?}");
        assert_ends(ended, 0, text);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_command_inside_a_program_that_holds_its_lock_warns() {
    let world = World::new();
    let client = leasehold::connect(&format!("sqlite:{}", world.path("locks.db").display())).await.unwrap();
    let work = async |_| {
        Ok::<_, ()>(
            ["--once-for k", "--record", ""]
                .map(|job| ran(&world, &format!("run -q -n -E 0 job {job} false"))),
        )
    };
    let ran = client.job("job").unwrap().once_for("k").run(work).await.unwrap();
    let leasehold::job::Ran::Here { output: Ok(calls), .. } = ran else { panic!("{ran:?}") };
    calls.into_iter().for_each(|ended| assert_ends(ended, 0, "an ancestor of this process"));
}
