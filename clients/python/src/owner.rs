//! The thread, task or greenlet that asks for a lock.

use std::collections::HashSet;
use std::ffi::c_ulong;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, ThreadId};

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyWeakrefReference};

/// `sys.modules`.
static MODULES: OnceLock<Py<PyDict>> = OnceLock::new();

pub(crate) fn import(py: Python<'_>) -> PyResult<()> {
    let _ = MODULES.set(py.import("sys")?.getattr("modules")?.cast_into::<PyDict>()?.unbind());
    Ok(())
}

pub(crate) enum Owner {
    Thread(ThreadId),
    /// An asyncio task or a greenlet. CPython gives all callers the same weak reference to an object, and its address cannot be reused
    /// while it is kept here.
    Task(Py<PyWeakrefReference>),
}

/// Identifies an [`Owner`] while that exists.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum OwnerId {
    Thread(ThreadId),
    Task(usize),
}

impl Owner {
    /// The given asyncio task, or else the current greenlet or thread.
    pub(crate) fn current<'py>(py: Python<'py>, task: Option<Bound<'py, PyAny>>) -> PyResult<Self> {
        let task = match task {
            None if has_gevent_hub(py)? => {
                let greenlet = py.import("greenlet")?.call_method0("getcurrent")?;
                // The main greenlet counts as its thread, because it may have taken a lock before there was a hub.
                (!greenlet.getattr("parent")?.is_none()).then_some(greenlet)
            }
            task => task,
        };
        Ok(match task {
            Some(task) => Self::Task(PyWeakrefReference::new(&task)?.unbind()),
            None => Self::Thread(thread::current().id()),
        })
    }

    pub(crate) fn id(&self) -> OwnerId {
        match self {
            Self::Thread(id) => OwnerId::Thread(*id),
            Self::Task(task) => OwnerId::Task(task.as_ptr().addr()),
        }
    }
}

/// The thread that has acquired a lock.
pub(crate) struct Acquirer {
    ident: c_ulong,
    /// Dies some time after Python's `join` has returned, but before another thread can get the same `ident`.
    life: Weak<()>,
}

impl Acquirer {
    pub(crate) fn current() -> Self {
        thread_local!(static LIFE: Arc<()> = Arc::new(()));
        Self { ident: crate::fork::thread_ident(), life: LIFE.try_with(Arc::downgrade).unwrap_or_default() }
    }

    /// Whether it is one of these running Python threads.
    pub(crate) fn is_among(&self, threads: &HashSet<c_ulong>) -> bool {
        threads.contains(&self.ident) && self.life.strong_count() > 0
    }
}

/// Whether gevent runs greenlets in this thread. It neither imports gevent nor creates a hub.
pub(crate) fn has_gevent_hub(py: Python<'_>) -> PyResult<bool> {
    let Some(module) = MODULES.wait().bind(py).get_item("gevent._hub_local")? else { return Ok(false) };
    // Another thread may still be importing the module.
    let Some(get_hub) = module.getattr_opt("get_hub_if_exists")? else { return Ok(false) };
    Ok(!get_hub.call0()?.is_none())
}
