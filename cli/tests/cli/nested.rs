//! A `run` inside a `run` of the same name.

use crate::support::{Ended, World};

const CAUSE: &str = "this runs inside a command that holds";

fn nested(world: &World, outer: &str, inner: &str) -> Ended {
    world.run(&outer.split(' ').collect::<Vec<_>>(), &format!("{inner} true")).end()
}

#[test]
fn a_run_that_its_ancestors_block_fails_even_if_quiet() {
    for (outer, inner, code) in [
        ("a", "$LH run -q a", 64),
        ("a", "$LH run -q -s a", 64),
        ("-s a", "$LH run -q a", 64),
        ("a", "$LH run b -- $LH run -q a", 64),
        ("a", "env -i $LH --engine sqlite:locks.db run -q a", 64),
        ("--permits 2 a", "$LH run --permits 2 a -- $LH run -q --permits 2 a", 64),
        ("a", "$LH run -q -w 1h a", 75),
        ("a", "$LH run -q -n -E 9 a", 9),
        ("a", "$LH run -q -n -E 0 a", 0),
        ("--record a", "$LH run -q -n -E 0 a", 75),
        ("--once-per 1d a", "$LH run -q -n --once-per 1d a", 75),
        ("--once-for k --at-most-once a", "$LH run -q --once-for k a", 64),
    ] {
        let ended = nested(&World::new(), outer, inner);
        assert!(ended.code() == code && ended.err.contains(CAUSE), "{outer}, {inner}: {ended:?}");
    }
}

#[test]
fn a_run_that_fits_beside_its_ancestors_works() {
    for (outer, inner) in [
        ("-s a", "$LH run -q -s a"),
        ("--permits 2 a", "$LH run -q --permits 2 a"),
        ("a", "$LH --engine sqlite:other.db run -q a"),
        ("a", "LEASEHOLD_ANCESTORS=nonsense $LH run -q b"),
    ] {
        let ended = nested(&World::new(), &format!("-q {outer}"), inner);
        assert_eq!((ended.code(), &*ended.err), (0, ""), "{outer}, {inner}");
    }
}

#[test]
fn the_variable_of_a_hold_that_has_ended_is_ignored() {
    let world = World::new();
    assert_eq!(world.run(&["a"], "printenv LEASEHOLD_ANCESTORS > saved").end().code(), 0);
    let ended = nested(&world, "a", "LEASEHOLD_ANCESTORS=$(cat saved) $LH run -n a");
    assert!(ended.code() == 75 && !ended.err.contains(CAUSE), "{ended:?}");
}

#[test]
fn a_reader_inside_a_reader_names_the_writer_between_them_and_runs_once_that_leaves() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let mut readers = world.run(&["-s", "a"], "echo in > steps; read go < gate; $LH run -q -s a true");
    assert_eq!(steps.line(), "in");
    let mut writer = world.run(&["-v", "a"], "true");
    writer.says("queued for");
    gate.say("go");
    readers.says(&format!(":{}, which waits for that command", writer.pid()));
    drop(writer);
    assert_eq!(readers.end().code(), 0);
}
