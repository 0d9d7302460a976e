//! Finds the owner of a request: its task, its greenlet, the call that a pool is running, or else its thread. ADR 65 gives the reasons.

use std::cell::Cell;
use std::collections::{BTreeMap, HashSet};
use std::ffi::c_ulong;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use leasehold_binding::{Owner, lock};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyWeakrefReference};

struct Imports {
    /// `sys.modules`.
    modules: Py<PyDict>,
    /// `sys._getframe`.
    get_frame: Py<PyAny>,
    /// A context variable with pairs of a thread's number and an owner's id.
    variable: Py<PyAny>,
}

static IMPORTS: OnceLock<Imports> = OnceLock::new();
/// The number of each thread that has asked for a lock, by Python's identifier. It dies before another thread can get that.
static THREADS: Mutex<BTreeMap<c_ulong, Weak<u64>>> = Mutex::new(BTreeMap::new());

thread_local! {
    /// False once this thread's stack has shown that it belongs to no known pool.
    static MAY_BE_POOL: Cell<bool> = const { Cell::new(true) };
}

pub(crate) fn import(py: Python<'_>) -> PyResult<()> {
    let sys = py.import("sys")?;
    let _ = IMPORTS.set(Imports {
        modules: sys.getattr("modules")?.cast_into::<PyDict>()?.unbind(),
        get_frame: sys.getattr("_getframe")?.unbind(),
        variable: py.import("contextvars")?.call_method1("ContextVar", ("leasehold_locks.owner",))?.unbind(),
    });
    Ok(())
}

/// Keeps an owner's id unique. CPython gives all callers the same weak reference to an object, and the id is its address.
pub(crate) type Anchor = Option<Py<PyWeakrefReference>>;

/// The owner of a request that this asyncio task awaits, or else of one that blocks.
pub(crate) fn current<'py>(py: Python<'py>, task: Option<Bound<'py, PyAny>>) -> PyResult<(Owner, Anchor)> {
    let (thread, mut blocks_thread) = (thread_number(), false);
    let mut unit = if task.is_some() { task } else { greenlet(py)? };
    if unit.is_none()
        && call_if_imported(intern!(py, "_asyncio"), intern!(py, "_get_running_loop"))?.is_some()
    {
        (unit, blocks_thread) =
            (call_if_imported(intern!(py, "asyncio"), intern!(py, "current_task"))?, true);
    }
    let (id, anchor) = match unit {
        Some(unit) => anchored(&unit)?,
        None => match pool_call(py)? {
            Some(call) => call,
            None => (context_id(py, thread)?, None),
        },
    };
    let is_thread = anchor.is_none() && !MAY_BE_POOL.get();
    Ok((Owner { id, thread, blocks_thread, is_thread }, anchor))
}

fn anchored(object: &Bound<'_, PyAny>) -> PyResult<(u64, Anchor)> {
    let anchor = PyWeakrefReference::new(object)?.unbind();
    Ok((anchor.as_ptr().addr() as u64, Some(anchor)))
}

/// An odd number, which is no address.
fn new_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(2, Relaxed)
}

/// The main greenlet counts as its thread, because it may have taken a lock before there was a hub. So does a thread pool's.
fn greenlet(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    if !has_gevent_hub(py)? {
        return Ok(None);
    }
    let greenlet = py.import("greenlet")?.call_method0("getcurrent")?;
    let is_thread = greenlet.getattr("parent")?.is_none() || greenlet.get_type().name()? == "_WorkerGreenlet";
    Ok((!is_thread).then_some(greenlet))
}

/// The call that this thread runs for a pool of the standard library or of gevent. Those keep one context for all calls, so only the stack tells.
fn pool_call(py: Python<'_>) -> PyResult<Option<(u64, Anchor)>> {
    let Some(Ok(mut frame)) = MAY_BE_POOL.get().then(|| IMPORTS.wait().get_frame.bind(py).call0()) else {
        return Ok(None);
    };
    while !frame.is_none() {
        let function = frame.getattr(intern!(py, "f_code"))?.getattr(intern!(py, "co_qualname"))?;
        let local = |name| frame.getattr(intern!(py, "f_locals"))?.get_item(name);
        let is_in = |module| frame.getattr("f_globals")?.call_method1("get", ("__name__",))?.eq(module);
        match function.extract()? {
            "_WorkItem.run" if is_in("concurrent.futures.thread")? => {
                return anchored(&local("self")?).map(Some);
            }
            "_WorkerGreenlet.__run_task" if is_in("gevent.threadpool")? => {
                return Ok(local("thread_result")
                    .and_then(|result| anchored(&result.getattr("receiver")?))
                    .ok());
            }
            "WorkerThread.run" if is_in("anyio._backends._asyncio")? => return Ok(None),
            // The pool's initializer.
            "_worker" if is_in("concurrent.futures.thread")? => return Ok(None),
            "worker" if is_in("multiprocessing.pool")? => {
                let number = |name| local(name).ok()?.extract::<u64>().ok();
                return Ok(number("job")
                    .zip(number("i"))
                    .map(|(job, part)| (1 << 63 | job << 32 | part, None)));
            }
            _ => frame = frame.getattr(intern!(py, "f_back"))?,
        }
    }
    MAY_BE_POOL.set(false);
    Ok(None)
}

/// Identifies this thread in this context. AnyIO's and Trio's pools give each call a copy of its caller's context.
fn context_id(py: Python<'_>, thread: u64) -> PyResult<u64> {
    // Each thread has its own entry, because asgiref copies variables back from other threads.
    let variable = IMPORTS.wait().variable.bind(py);
    let mut ids: Vec<(u64, u64)> = variable.call_method1(intern!(py, "get"), ([0u64; 0],))?.extract()?;
    if let Some((_, id)) = ids.iter().find(|(other, _)| *other == thread) {
        return Ok(*id);
    }
    let id = new_number();
    ids.push((thread, id));
    variable.call_method1("set", (ids,)).map(|_| id)
}

fn thread_number() -> u64 {
    thread_local!(static NUMBER: Arc<u64> = {
        let number = Arc::new(new_number());
        lock(&THREADS).insert(crate::fork::thread_ident(), Arc::downgrade(&number));
        number
    });
    NUMBER.try_with(|number| **number).unwrap_or_else(|_| new_number())
}

/// The numbers that these running Python threads have in an [`Owner`].
pub(crate) fn thread_numbers(idents: &HashSet<c_ulong>) -> Vec<u64> {
    let threads = lock(&THREADS);
    idents.iter().filter_map(|ident| Some(*threads.get(ident)?.upgrade()?)).collect()
}

/// Whether gevent runs greenlets in this thread. It neither imports gevent nor creates a hub.
pub(crate) fn has_gevent_hub(py: Python<'_>) -> PyResult<bool> {
    Ok(call_if_imported(intern!(py, "gevent._hub_local"), intern!(py, "get_hub_if_exists"))?.is_some())
}

/// The result of a module's function, unless it is `None`.
fn call_if_imported<'py>(
    module: &Bound<'py, PyString>,
    function: &Bound<'py, PyString>,
) -> PyResult<Option<Bound<'py, PyAny>>> {
    let Some(module) = IMPORTS.wait().modules.bind(module.py()).get_item(module)? else { return Ok(None) };
    // Another thread may still be importing the module.
    let Some(function) = module.getattr_opt(function)? else { return Ok(None) };
    Ok(Some(function.call0()?).filter(|result| !result.is_none()))
}
