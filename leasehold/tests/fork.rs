//! A child process that was forked with a client in it. One test, so that no other thread of the test runs at the fork.
#![cfg(feature = "sqlite")]

use std::io::{Read, Write, pipe};
use std::panic::{AssertUnwindSafe, catch_unwind};

use leasehold::{Env, ErrorKind, IfFree, Query, blocking};
use nix::sys::signal::{Signal, raise};
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, alarm, fork};

/// Runs `work` in a forked child and returns its answer. The parent keeps its copy of `inherited`.
#[expect(unsafe_code, reason = "forking is what is tested")]
fn in_child<T>(inherited: &mut Option<T>, work: impl FnOnce(T) -> String) -> String {
    let (mut reader, mut writer) = pipe().unwrap();
    // SAFETY: the child never returns, and uses no lock that another thread can hold but the allocator's, which libc resets.
    match unsafe { fork() }.unwrap() {
        ForkResult::Child => {
            alarm::set(20);
            let answer = catch_unwind(AssertUnwindSafe(|| work(inherited.take().unwrap())));
            drop(writer.write_all(answer.unwrap_or_else(|_| "panicked".into()).as_bytes()));
            raise(Signal::SIGKILL).unwrap();
            unreachable!()
        }
        ForkResult::Parent { child } => {
            drop(writer);
            let mut answer = String::new();
            reader.read_to_string(&mut answer).unwrap();
            waitpid(child, None).unwrap();
            answer
        }
    }
}

/// The next random number in a copy of this process. No fork handler runs, so the copy cannot tell that it is one, as after a snapshot.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "copying the process is what is tested")]
fn drawn_in_copy(env: &Env) -> u128 {
    use nix::libc::{_exit, SIGCHLD, SYS_clone, c_long, syscall};

    let (mut reader, mut writer) = pipe().unwrap();
    // SAFETY: the copy has its own memory, takes no lock, and never returns.
    let child = unsafe { syscall(SYS_clone, c_long::from(SIGCHLD), 0usize, 0usize, 0usize, 0usize) };
    if child == 0 {
        drop(writer.write_all(&env.rng.next().to_ne_bytes()));
        // SAFETY: it only ends the process.
        unsafe { _exit(0) }
    }
    drop(writer);
    let mut bytes = [0; 16];
    reader.read_exact(&mut bytes).unwrap();
    waitpid(nix::unistd::Pid::from_raw(child as i32), None).unwrap();
    u128::from_ne_bytes(bytes)
}

#[test]
fn a_forked_child_neither_uses_nor_ends_its_parents_locks() {
    let directory = tempfile::tempdir().unwrap();
    let locks =
        blocking::connect(&format!("sqlite:{}", directory.path().join("locks.db").display())).unwrap();
    let guard = locks.mutex("job").unwrap().lock().unwrap();
    let mut inherited = Some((locks, guard));

    let draw = |_| Env::system().rng.next().to_string();
    let [first, second] = [0; 2].map(|_| in_child(&mut inherited, draw));
    let parents = Env::system().rng.next().to_string();
    assert!(first != second && first != parents, "claim ids repeat: {first}, {second}, {parents}");
    #[cfg(target_os = "linux")]
    assert_ne!(drawn_in_copy(&Env::system()), drawn_in_copy(&Env::system()), "copies draw the same claim id");

    let dropped = in_child(&mut inherited, |(locks, guard)| {
        let valid = guard.is_valid();
        drop((guard, locks));
        format!("valid: {valid}")
    });
    assert_eq!(dropped, "valid: false");

    let used = in_child(&mut inherited, |(locks, guard)| {
        let errors = [
            locks.mutex("other").unwrap().try_lock().if_free().unwrap_err(),
            locks.inspect(Query::default()).unwrap_err(),
            guard.release().unwrap_err(),
            locks.shutdown(std::time::Duration::from_secs(5)).unwrap_err(),
        ];
        format!("{:?}", errors.map(|e| e.kind() == ErrorKind::Closed && e.to_string().contains("fork")))
    });
    assert_eq!(used, "[true, true, true, true]");

    let (locks, guard) = inherited.unwrap();
    assert!(locks.mutex("job").unwrap().try_lock().if_free().unwrap().is_none(), "the parent still holds it");
    guard.release().unwrap();
}
