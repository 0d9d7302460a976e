//! `leasehold move`.

use std::fs;

use serde_json::Value;

use crate::support::{Ended, World};

/// Writes one file for each phase of this route, whose `move` has `PHASE`.
fn moving(route: &str) -> World {
    let world = World::new();
    let engines: String =
        ["a", "b", "c", "d", "e"].map(|name| format!("engines.{name}.url = 'sqlite:{name}.db'\n")).concat();
    for phase in ["old", "both", "new"] {
        let file =
            format!("region = 'eu'\n{engines}[[routes]]\npattern = '**'\n{}", route.replace("PHASE", phase));
        fs::write(world.path(phase), file).unwrap();
    }
    world
}

const SIMPLE: &str = "engine = 'a'\nmove = { phase = 'PHASE', engine = 'b' }";

fn ran(world: &World, file: &str, arguments: &[&str]) -> Ended {
    world.ran(&[&["--config", file], arguments].concat())
}

/// The exit code, and the stage and the next step of each route.
fn report(world: &World, file: &str, options: &[&str]) -> (i32, String) {
    let ended = ran(world, file, &[&["move", "--json"], options].concat());
    let json: Value = serde_json::from_str(&ended.out).unwrap_or_else(|_| panic!("{ended:?}"));
    let routes = json["routes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|route| format!("{} {}", route["stage"], route["next"]));
    (ended.code(), routes.collect::<Vec<_>>().join(", ").replace('"', ""))
}

fn token(world: &World, file: &str) -> u64 {
    let ended = ran(world, file, &["run", "job", "-c", "echo $LEASEHOLD_TOKEN"]);
    ended.out.trim().parse().unwrap_or_else(|_| panic!("{ended:?}"))
}

#[test]
fn it_leads_through_the_steps_and_can_be_repeated() {
    let world = moving(SIMPLE);
    assert_eq!(report(&world, "old", &[]), (0, "not-started deploy-both".into()));
    assert_eq!(report(&world, "new", &[]), (0, "not-started cut-over".into()));
    let early = ran(&world, "old", &["move", "--cut-over"]);
    assert!(early.code() == 64 && early.err.contains("deploy the phase `both`"), "{early:?}");
    let before = token(&world, "both");
    assert_eq!(report(&world, "both", &[]), (0, "pending cut-over".into()));
    assert_eq!(report(&world, "both", &["--cut-over"]), (0, "done deploy-new".into()));
    let shown = ran(&world, "both", &["move"]).out;
    assert!(shown.contains("retired"), "{shown}");
    assert_eq!(ran(&world, "both", &["move", "--cut-over"]).out, shown);
    assert!(token(&world, "both") > before);
    assert_eq!(report(&world, "new", &[]), (0, "done remove-move".into()));

    assert_eq!(ran(&world, "old", &["run", "job", "true"]).code(), 64);
    assert_eq!(report(&world, "old", &["**", "--forget"]), (0, "not-started deploy-both".into()));
    token(&world, "old");
}

#[test]
fn a_client_in_the_phase_old_blocks_the_cut_over() {
    let world = moving(SIMPLE);
    let mut held = world.fifo("held");
    let _holder = world.run(&["--config", "old", "job"], "echo yes >held; exec sleep 600");
    held.line();
    assert_eq!(report(&world, "both", &["--cut-over"]), (64, "not-started blocked".into()));
}

#[test]
fn every_region_and_shard_is_checked_before_any_is_cut_over() {
    let route = "per_region = true\nregions = { eu = 'a', us = 'b' }\n\
                 move = { phase = 'PHASE', regions = { eu = 'c', us = ['d', 'e'] } }";
    let world = moving(route);
    fs::create_dir(world.path("e.db")).unwrap();
    let (code, routes) = report(&world, "both", &["--cut-over"]);
    assert!(code != 0 && routes == "not-started cut-over, null blocked", "{code}: {routes}");
    fs::remove_dir(world.path("e.db")).unwrap();
    assert_eq!(report(&world, "both", &["--cut-over"]), (0, "done deploy-new, done deploy-new".into()));
}

#[test]
fn a_job_keeps_its_schedule_and_the_user_is_told_to_keep_the_file() {
    let world = moving(SIMPLE);
    let job = |file| ran(&world, file, &["run", "job", "--schedule", "0 12 29 2 *", "echo", "ran"]).out;
    assert_eq!(job("old"), "ran\n");
    assert_eq!(report(&world, "both", &["--cut-over"]).0, 0);
    fs::write(
        world.path("after"),
        world.read("new").replace(&SIMPLE.replace("PHASE", "new"), "engine = 'b'"),
    )
    .unwrap();
    for file in ["new", "after"] {
        assert_eq!(job(file), "");
        assert!(ran(&world, file, &["history"]).out.contains("0 12 29 2 *"));
        assert!(ran(&world, file, &["move"]).out.contains("keep the configuration file"), "{file}");
    }
    assert_eq!(ran(&world, "after", &["history", "--forget", "job"]).code(), 0);
    assert_eq!(job("after"), "ran\n");
}
