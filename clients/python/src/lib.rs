//! The native module of the Python package, `leasehold_locks._native`. ADR 50 explains its threads.
//!
//! The package validates arguments, and gives the sync and asyncio APIs their classes. Every operation that does I/O is a
//! [`call::Call`]: a task of the runtime of `leasehold-binding`, which a thread waits for or an event loop is notified of.
//!
//! Two rules keep forks and the interpreter's shutdown safe:
//! - A mutex that a forked child can reach is locked only by a thread that is attached to the interpreter, and that calls
//!   nothing of Python until it has unlocked it. `os.fork` holds the GIL, or in the free-threaded build waits until every other
//!   thread has detached. Imports and PyO3's lazy values detach while they hold their own locks, so the code that acquires a
//!   lock uses neither.
//! - Taking and releasing a lock runs no Python bytecode under a Rust frame. At shutdown, CPython ends a daemon thread in the
//!   middle of bytecode by `pthread_exit`, which would abort the process there. The callback that writes metrics does run
//!   bytecode, so the exit handler waits for it.

mod arguments;
mod call;
mod client;
mod errors;
mod events;
mod fence;
mod hold;
mod metrics;
mod owner;
mod package;
mod process;
mod request;
mod sharing;
mod system;
mod testing;
mod transaction;

use leasehold_binding::Level;
use pyo3::prelude::*;

#[pymodule(name = "_native", gil_used = false)]
fn native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    leasehold_binding::use_keyword_arguments();
    leasehold::warnings::set_handler(|warning| events::log(Level::Warning, warning.to_owned()));
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add("ATTEMPTS_MAX", leasehold::job::ATTEMPTS_MAX)?;
    module.add("MEMBERS_MAX", leasehold::Pool::MEMBERS_MAX)?;
    module.add("PERMITS_MAX", leasehold::CAPACITY_MAX)?;
    module.add_class::<call::Call>()?;
    module.add_class::<call::Port>()?;
    module.add_class::<client::Client>()?;
    module.add_class::<events::LoginRequest>()?;
    module.add_class::<events::LogMessage>()?;
    module.add_class::<hold::Hold>()?;
    module.add_class::<request::Request>()?;
    module.add_function(wrap_pyfunction!(package::adopt, module)?)?;
    module.add_function(wrap_pyfunction!(client::check_url, module)?)?;
    module.add_function(wrap_pyfunction!(client::join_url, module)?)?;
    module.add_function(wrap_pyfunction!(events::next_events, module)?)?;
    module.add_function(wrap_pyfunction!(arguments::check_period, module)?)?;
    module.add_function(wrap_pyfunction!(arguments::check_schedule, module)?)?;
    module.add_function(wrap_pyfunction!(arguments::check_pool, module)?)?;
    module.add_function(wrap_pyfunction!(process::release_at_exit, module)?)?;
    module.add_function(wrap_pyfunction!(arguments::check_name, module)?)?;
    module.add_function(wrap_pyfunction!(metrics::enable_metrics, module)?)?;
    module.add_function(wrap_pyfunction!(metrics::read_metrics, module)?)?;
    module.add_function(wrap_pyfunction!(metrics::write_metrics_with, module)?)?;
    module.add_function(wrap_pyfunction!(client::locate, module)?)?;
    module.add_function(wrap_pyfunction!(system::count_stops, module)?)?;
    module.add_function(wrap_pyfunction!(system::stop_count, module)?)?;
    module.add_function(wrap_pyfunction!(testing::close_test_engine, module)?)?;
    module.add_function(wrap_pyfunction!(testing::isolate, module)?)?;
    module.add_function(wrap_pyfunction!(testing::set_fault, module)?)?;
    transaction::register(module)?;
    fence::register(module)
}
