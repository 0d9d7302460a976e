//! The released binary and the current one side by side, and the checks of their locks.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::thread;

use serde_json::Value;

use self::Version::{Current, Released};
use crate::support::{Fifo, Running, World};

/// The options of `leasehold run` for the writer's side of a reader/writer lock.
const WRITER: &[&str] = &[];
/// The options for a mutex, which several engines store differently from a reader/writer lock.
pub(super) const MUTEX: &[&str] = &["--permits", "1/1"];
const READER: &[&str] = &["--shared"];
const ONE_OF_TWO: &[&str] = &["--permits", "1/2"];

/// How many times each of the four contenders takes the lock.
const ROUNDS: usize = 8;

#[derive(Clone, Copy, Debug)]
pub(super) enum Version {
    Released,
    Current,
}

/// Each version in the first role, and the other in the second.
pub(super) const ORDERS: [(Version, Version); 2] = [(Released, Current), (Current, Released)];

/// Both binaries in one directory.
pub(super) struct Fleet {
    pub(super) world: World,
    released: PathBuf,
    /// The engine URL of each [`Version`].
    pub(super) urls: [String; 2],
}

/// A `leasehold run` or `elect` whose command keeps the lock until [`Holder::release`].
pub(super) struct Holder {
    pub(super) process: Running,
    token: Fifo,
    gate: Fifo,
}

impl Holder {
    /// Waits until it holds the lock.
    pub(super) fn token(&mut self) -> u64 {
        self.token.line().parse().unwrap()
    }

    pub(super) fn release(self) {
        self.gate.say("go");
        let ended = self.process.end();
        assert_eq!(ended.code(), 0, "{ended:?}");
    }
}

impl Fleet {
    /// Builds the released binary if it is not in the cache.
    pub(super) fn new() -> Self {
        Self {
            world: World::new(),
            released: leasehold_testkit::released().unwrap(),
            urls: Default::default(),
        }
    }

    pub(super) fn start(&self, version: Version, arguments: &[&str]) -> Running {
        let mut command = Command::new(match version {
            Released => self.released.clone(),
            Current => env!("CARGO_BIN_EXE_leasehold").into(),
        });
        self.world.at_home(&mut command);
        command.args(arguments).env("LEASEHOLD_ENGINE", &self.urls[version as usize]).process_group(0);
        Running::start(command)
    }

    pub(super) fn run(&self, version: Version, name: &str, options: &[&str], script: &str) -> Running {
        self.start(version, &[&["run", name], options, &["--", "sh", "-c", script]].concat())
    }

    pub(super) fn json(&self, version: Version, arguments: &[&str]) -> Value {
        let ended = self.start(version, arguments).end();
        serde_json::from_str(&ended.out)
            .unwrap_or_else(|e| panic!("{version:?} {arguments:?}: {e}: {ended:?}"))
    }

    /// The row of an engine in the released binary's `engines --json`.
    pub(super) fn info(&self, engine: &str) -> Value {
        let engines = self.json(Released, &["engines", "--json"]);
        engines.as_array().unwrap().iter().find(|info| info["engine"] == engine).unwrap().clone()
    }

    /// Starts `run` or `elect`. Each version may have one holder per name.
    pub(super) fn holder(&self, version: Version, subcommand: &str, name: &str, options: &[&str]) -> Holder {
        let (token, gate) = (format!("{name}.{version:?}.token"), format!("{name}.{version:?}.gate"));
        let script = format!("echo $LEASEHOLD_TOKEN > {token}; read go < {gate}");
        let (token, gate) = (self.world.fifo(&token), self.world.fifo(&gate));
        let arguments = [&[subcommand, name], options, &["--", "sh", "-c", &script]].concat();
        Holder { process: self.start(version, &arguments), token, gate }
    }

    pub(super) fn request(&self, version: Version, name: &str, options: &[&str]) -> Holder {
        self.holder(version, "run", name, options)
    }

    pub(super) fn assert_busy(&self, version: Version, name: &str, options: &[&str]) {
        let ended = self.run(version, name, &[options, &["--no-wait"]].concat(), "true").end();
        assert_eq!(ended.code(), 75, "the {version:?} binary must find `{name}` busy: {ended:?}");
    }

    /// `first` holds the lock. `second` finds it busy, sees the holder, waits, and follows with a higher token.
    pub(super) fn hands_over(
        &self,
        (first, second): (Version, Version),
        name: &str,
        modes: [&[&str]; 2],
        info: &Value,
    ) {
        let mut holder = self.request(first, name, modes[0]);
        let held = holder.token();
        self.assert_busy(second, name, modes[1]);
        let shown = self.json(second, &["show", name, "--json"]);
        assert_eq!(shown["holders"].as_array().unwrap().len(), 1, "{shown}");
        // Session locks do not publish their tokens.
        if info["own_queues"] == false {
            assert_eq!(shown["holders"][0]["token"], held, "{shown}");
        }
        let mut waiter = self.request(second, name, modes[1]);
        waiter.process.says("waiting for");
        holder.release();
        let next = waiter.token();
        assert!(next > held, "`{name}`: token {next} of {second:?} follows {held} of {first:?}");
        self.assert_busy(first, name, modes[0]);
        waiter.release();
    }

    /// Both versions hold the lock together, and together they exclude a `third` request of either version.
    fn shares(&self, name: &str, mode: &[&str], third: &[&str]) {
        let holders = [Released, Current].map(|version| {
            let mut holder = self.request(version, name, mode);
            holder.token();
            holder
        });
        self.assert_busy(Released, name, third);
        self.assert_busy(Current, name, third);
        holders.into_iter().for_each(Holder::release);
    }

    /// Two processes of each version compete for the lock. Critical sections never overlap, and tokens rise.
    fn contends(&self, name: &str, mode: &[&str]) {
        let script = format!("mkdir inside || exit 9; echo $LEASEHOLD_TOKEN >> {name}.log; rmdir inside");
        // All four are queued before the first gets in, so there is contention however the processes are scheduled.
        let mut blocker = self.request(Released, name, mode);
        let first = blocker.token();
        thread::scope(|scope| {
            for version in [Current, Released, Current, Released] {
                let script = &script;
                let mut queued = self.run(version, name, mode, script);
                queued.says("waiting for");
                scope.spawn(move || {
                    let later = (1..ROUNDS).map(|_| self.run(version, name, mode, script));
                    for process in [queued].into_iter().chain(later) {
                        let ended = process.end();
                        assert_eq!(ended.code(), 0, "{version:?} on `{name}` (9 is an overlap): {ended:?}");
                    }
                });
            }
            blocker.release();
        });
        let log = self.world.read(&format!("{name}.log"));
        let tokens: Vec<u64> =
            [first].into_iter().chain(log.lines().map(|line| line.parse().unwrap())).collect();
        assert_eq!(tokens.len(), 1 + 4 * ROUNDS);
        assert!(tokens.is_sorted_by(|a, b| a < b), "`{name}`: tokens do not rise: {tokens:?}");
    }

    /// Checks every kind of lock that the engine of `info` has, on names that start with `prefix`.
    pub(super) fn check_locks(&self, prefix: &str, info: &Value) {
        let name = |kind: &str| format!("{prefix}-{kind}");
        // The released binary connects first and creates the schema, as it has in a deployment that is upgraded.
        for order in ORDERS {
            let name = |kind: &str| name(&format!("{kind}-{:?}", order.0));
            self.hands_over(order, &name("mutex"), [MUTEX, MUTEX], info);
            self.hands_over(order, &name("writers"), [WRITER, WRITER], info);
            if info["shared"] == true {
                self.hands_over(order, &name("reader"), [READER, WRITER], info);
            }
        }
        if info["shared"] == true {
            self.shares(&name("readers"), READER, WRITER);
        }
        if is_full_featured(info) {
            self.shares(&name("permits"), ONE_OF_TWO, ONE_OF_TWO);
        }
        self.contends(&name("contended-mutex"), MUTEX);
        self.contends(&name("contended-writers"), WRITER);
    }
}

/// Whether the engine has semaphores and can store a token offset. Session locks and Redlock do neither.
pub(super) fn is_full_featured(info: &Value) -> bool {
    info["own_queues"] == false && info["engine"] != "redlock"
}
