//! The native module of the Python package, `leasehold_locks._native`. ADR 50 explains its threads.
//!
//! The package validates arguments, and gives the sync and asyncio APIs their classes. Every operation that does I/O is a
//! [`call::Call`]: a task of the [`process`]'s [`runtime`], which a thread waits for or an event loop is notified of.
//!
//! Two rules keep forks and the interpreter's shutdown safe:
//! - A mutex that a forked child can reach is locked only while the GIL is held, because `os.fork` holds the GIL too.
//! - Taking and releasing a lock runs no Python bytecode under a Rust frame. At shutdown, CPython ends a daemon thread in the middle
//!   of bytecode by `pthread_exit`, which would abort the process there.

mod call;
mod client;
mod connection;
mod election;
mod errors;
mod events;
mod fence;
mod fork;
mod hold;
mod job;
mod owner;
mod process;
mod request;
mod runtime;

use std::sync::{Mutex, MutexGuard, PoisonError};

use pyo3::prelude::*;

#[pymodule(name = "_native", gil_used = true)]
fn native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    errors::import(module.py())?;
    owner::import(module.py())?;
    leasehold::warnings::set_handler(|warning| events::log(events::WARNING, warning));
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add("ATTEMPTS_MAX", leasehold::job::ATTEMPTS_MAX)?;
    module.add("MEMBERS_MAX", leasehold::Pool::MEMBERS_MAX)?;
    module.add("PERMITS_MAX", leasehold::CAPACITY_MAX)?;
    module.add_class::<call::Call>()?;
    module.add_class::<call::Port>()?;
    module.add_class::<client::Client>()?;
    module.add_class::<events::LoginRequest>()?;
    module.add_class::<hold::Hold>()?;
    module.add_class::<request::Request>()?;
    module.add_function(wrap_pyfunction!(client::check_url, module)?)?;
    module.add_function(wrap_pyfunction!(events::next_event, module)?)?;
    module.add_function(wrap_pyfunction!(job::check_period, module)?)?;
    module.add_function(wrap_pyfunction!(job::check_schedule, module)?)?;
    module.add_function(wrap_pyfunction!(request::check_pool, module)?)?;
    module.add_function(wrap_pyfunction!(process::release_at_exit, module)?)?;
    module.add_function(wrap_pyfunction!(request::check_name, module)?)?;
    fence::register(module)
}

/// Locks a mutex. None of them guards a state that a panic could leave half changed.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
