//! What d92fae44 added to `leasehold` and the fence.

use std::fmt::Debug;
use std::hash::Hash;
use std::time::Duration;

use leasehold::blocking::{
    All, Client, Guard, Guards, Mutex, Node, Permit, Pool, PoolGuard, RwLock, Semaphore, Term,
};
use leasehold::testing::{Fault, TestEngine};
use leasehold::{Connect, Error, Lease, Name, Result};
use leasehold_fence::Sequencer;

methods!(Client {
    fn shutdown_when_idle(&self, timeout: Duration) -> Result<()>;
});

methods!(All {
    fn lock_within(&self, span: Duration) -> Result<Guards>;
    fn run_within[T, E: From<Error>](&self, span: Duration, work: impl FnOnce(&[Lease]) -> Result<T, E>) -> Result<T, E>;
});

methods!(Mutex {
    fn name(&self) -> &Name;
    fn lock_within(&self, span: Duration) -> Result<Guard>;
    fn run_within[T, E: From<Error>](&self, span: Duration, work: impl FnOnce(&Lease) -> Result<T, E>) -> Result<T, E>;
});

methods!(Node {
    fn name(&self) -> &Name;
    fn lock_within(&self, span: Duration) -> Result<Guard>;
    fn run_within[T, E: From<Error>](&self, span: Duration, work: impl FnOnce(&Lease) -> Result<T, E>) -> Result<T, E>;
});

methods!(Pool {
    fn lock_within(&self, span: Duration) -> Result<PoolGuard>;
    fn run_within[T, E: From<Error>](&self, span: Duration, work: impl FnOnce(&str, &Lease) -> Result<T, E>) -> Result<T, E>;
});

methods!(RwLock {
    fn name(&self) -> &Name;
    fn read_within(&self, span: Duration) -> Result<Guard>;
    fn run_read_within[T, E: From<Error>](&self, span: Duration, work: impl FnOnce(&Lease) -> Result<T, E>) -> Result<T, E>;
    fn write_within(&self, span: Duration) -> Result<Guard>;
    fn run_write_within[T, E: From<Error>](&self, span: Duration, work: impl FnOnce(&Lease) -> Result<T, E>) -> Result<T, E>;
});

methods!(Semaphore {
    fn name(&self) -> &Name;
    fn acquire_many_within(&self, permits: u32, span: Duration) -> Result<Permit>;
    fn acquire_within(&self, span: Duration) -> Result<Permit>;
    fn run_within[T, E: From<Error>](&self, span: Duration, work: impl FnOnce(&Lease) -> Result<T, E>) -> Result<T, E>;
});

methods!(TestEngine {
    fn new() -> TestEngine;
    fn connect(&self) -> Connect;
    fn set(&self, name: &str, fault: Fault) -> Result<()>;
    fn clear(&self, name: &str) -> Result<()>;
    fn set_reachable(&self, is_reachable: bool);
});
implements!(TestEngine: Clone + Debug + Default + Send + Sync + Unpin);

variants!(Fault { Busy, Lost, Unreachable; _ });
implements!(Fault: Copy + Debug + Eq + Hash + serde::de::DeserializeOwned + super::super::AutoTraits);

implements!(['a] Sequencer: From<&'a leasehold::Term> + From<&'a Term> + From<&'a Guard> + From<&'a PoolGuard>);
