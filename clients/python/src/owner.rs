//! Finds the owner of a request: its task, its greenlet, the call that a pool is running, or else its context. ADR 50 gives the reasons.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::ffi::c_ulong;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use leasehold_binding::Unpoisoned;
use leasehold_binding::{Owner, Request};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyWeakrefReference};

use crate::system::first_referent;

/// Like PyO3's `intern!`, but calls nothing of Python while it holds the cell. A child that is forked while PyO3's macro
/// initializes its value would wait for that value forever.
macro_rules! intern {
    ($py:expr, $text:literal) => {{
        static TEXT: OnceLock<Py<PyString>> = OnceLock::new();
        if TEXT.get().is_none() {
            drop(TEXT.set(PyString::intern($py, $text).unbind()));
        }
        TEXT.wait().bind($py)
    }};
}

struct Imports {
    /// `sys.modules`.
    modules: Py<PyDict>,
    /// `sys._getframe`.
    get_frame: Py<PyAny>,
    /// A context variable that is set only to obtain a `Token`, which refers to the current context.
    variable: Py<PyAny>,
}

static IMPORTS: OnceLock<Imports> = OnceLock::new();
/// The number of each thread that has asked for a lock, by Python's thread identifier. The number is dropped before another
/// thread can reuse the identifier.
static THREADS: Mutex<BTreeMap<c_ulong, Weak<u64>>> = Mutex::new(BTreeMap::new());

thread_local! {
    /// The callers that have got a lock in this thread, oldest first.
    static HOLDERS: RefCell<Vec<Weak<Caller>>> = const { RefCell::new(Vec::new()) };
}

/// The bits of `co_flags` for `async def` and `@types.coroutine`.
const CO_COROUTINE: u32 = 0x80 | 0x100;

pub(crate) fn import(py: Python<'_>) -> PyResult<()> {
    let sys = py.import("sys")?;
    let _ = IMPORTS.set(Imports {
        modules: sys.getattr("modules")?.cast_into::<PyDict>()?.unbind(),
        get_frame: sys.getattr("_getframe")?.unbind(),
        variable: py.import("contextvars")?.call_method1("ContextVar", ("leasehold_locks.owner",))?.unbind(),
    });
    Ok(())
}

/// A weak reference to the Python object that stands for an owner. CPython gives all callers the same weak reference to an
/// object, so its address serves as the owner's id. Keeping the reference alive prevents that id from being reused.
type Anchor = Option<Py<PyWeakrefReference>>;

/// The origin of a request.
pub(crate) struct Caller {
    pub(crate) owner: Owner,
    /// The caller's id. It differs from the owner's id if this caller acts for another caller further up its stack.
    id: u64,
    request: Arc<Request>,
    is_released: AtomicBool,
    _anchors: (Anchor, Option<Arc<Caller>>),
}

impl Caller {
    pub(crate) fn note_grant(self: &Arc<Self>) {
        let _ = HOLDERS.try_with(|holders| {
            let mut holders = holders.borrow_mut();
            if holders.len() == holders.capacity() {
                holders.retain(|holder| holder.strong_count() > 0);
            }
            holders.push(Arc::downgrade(self));
        });
    }

    pub(crate) fn note_release(&self) {
        self.is_released.store(true, Relaxed);
    }

    /// This thread's latest holder of any of the request's locks.
    fn holding(request: &Request) -> Option<Arc<Self>> {
        let holds = |holder: &Arc<Self>| {
            !holder.is_released.load(Relaxed)
                && holder.request.spec().names.iter().any(|name| request.spec().names.contains(name))
        };
        HOLDERS
            .try_with(|holders| holders.borrow().iter().rev().filter_map(Weak::upgrade).find(holds))
            .ok()?
    }
}

/// Identifies the caller of a request: the asyncio task that awaits it if one is given, and otherwise the code that blocks
/// on it.
pub(crate) fn current<'py>(
    py: Python<'py>,
    task: Option<Bound<'py, PyAny>>,
    request: Arc<Request>,
) -> PyResult<Arc<Caller>> {
    let mut owner = Owner { thread: thread_number(), ..Owner::default() };
    let greenlet = if task.is_none() { greenlet(py)? } else { None };
    // `yields` says whether other tasks or greenlets of this thread can run during the wait. For a blocking call, only gevent's
    // greenlets can. The event loop check is skipped for them, because all of them would see the same event loop as their own.
    let yields = task.is_some() || greenlet.is_some() && has_gevent_hub(py)?;
    let in_loop =
        !yields && call_if_imported(intern!(py, "_asyncio"), intern!(py, "_get_running_loop"))?.is_some();
    let task =
        if in_loop { call_if_imported(intern!(py, "asyncio"), intern!(py, "current_task"))? } else { task };
    let stack = if task.is_some() { Stack::default() } else { Stack::read(py)? };
    owner.coroutine = stack.coroutine;
    owner.blocks_thread =
        !yields && (in_loop || greenlet.is_some() || stack.coroutine.is_some() || stack.callbacks > 0);
    let mut outer = None;
    let (id, anchor) = match (task.or(greenlet), stack.pool_call) {
        (Some(unit), _) => anchored(&unit)?,
        (None, Some(call)) if !owner.blocks_thread => call,
        (None, pool_call) => {
            let contexts = contexts(py)?;
            owner.blocks_thread |= contexts.len() > 1 && !stack.is_pool;
            owner.is_thread = !owner.blocks_thread && !stack.is_pool;
            // A `sync_to_async` callback of asgiref runs inside the call of `async_to_sync`, so it may re-enter a lock that
            // this outer caller holds. It must not re-enter the lock of another task's callback that has returned but kept its
            // guard.
            if stack.callbacks > 0 && request.spec().reentrant {
                let nested = contexts.iter().take(stack.callbacks + usize::from(pool_call.is_none()));
                let callers = nested.map(anchored).chain(pool_call.map(Ok)).collect::<PyResult<Vec<_>>>()?;
                outer =
                    Caller::holding(&request).filter(|holder| callers.iter().any(|(id, _)| *id == holder.id));
            }
            anchored(&contexts[0])?
        }
    };
    owner.id = outer.as_ref().map_or(id, |outer| outer.owner.id);
    Ok(Arc::new(Caller { owner, id, request, is_released: false.into(), _anchors: (anchor, outer) }))
}

fn address(object: &Bound<'_, PyAny>) -> u64 {
    object.as_ptr().addr() as u64
}

fn anchored(object: &Bound<'_, PyAny>) -> PyResult<(u64, Anchor)> {
    let anchor = PyWeakrefReference::new(object)?.unbind();
    Ok((anchor.as_ptr().addr() as u64, Some(anchor)))
}

fn new_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Relaxed)
}

/// The current greenlet, or `None` if the caller is treated as a plain thread. That applies to the main greenlet, because it
/// may have taken a lock before there was a gevent hub, and to the worker greenlet of a thread pool.
fn greenlet(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    let Some(greenlet) = call_if_imported(intern!(py, "greenlet"), intern!(py, "getcurrent"))? else {
        return Ok(None);
    };
    let is_thread = greenlet.getattr("parent")?.is_none() || greenlet.get_type().name()? == "_WorkerGreenlet";
    Ok((!is_thread).then_some(greenlet))
}

/// What the caller's frames tell about its scheduler.
#[derive(Default)]
struct Stack {
    is_pool: bool,
    /// The id and the anchor of the call that this thread is running for a thread pool of the standard library or of gevent.
    /// Those pools use one context for all calls, so the context cannot tell the calls apart.
    pool_call: Option<(u64, Anchor)>,
    /// The address of the outermost coroutine frame.
    coroutine: Option<u64>,
    /// How many calls of asgiref's `sync_to_async` run inside an `async_to_sync` of this thread. Each has its own context.
    callbacks: usize,
}

impl Stack {
    fn read(py: Python<'_>) -> PyResult<Self> {
        let mut stack = Self::default();
        let Ok(mut frame) = IMPORTS.wait().get_frame.bind(py).call0() else { return Ok(stack) };
        while !frame.is_none() {
            let code = frame.getattr(intern!(py, "f_code"))?;
            let function = code.getattr(intern!(py, "co_qualname"))?;
            let function: &str = function.extract()?;
            let flags: u32 = code.getattr(intern!(py, "co_flags"))?.extract()?;
            if flags & CO_COROUTINE != 0 {
                stack.coroutine = Some(address(&frame));
            }
            let local = |name| frame.getattr(intern!(py, "f_locals"))?.get_item(name);
            let is_in = |module| frame.getattr("f_globals")?.call_method1("get", ("__name__",))?.eq(module);
            stack.callbacks +=
                usize::from(function == "_WorkItem.run" && is_in("asgiref.current_thread_executor")?);
            let pool_call = match function {
                "_WorkItem.run" if is_in("concurrent.futures.thread")? => Some(anchored(&local("self")?)?),
                "_WorkerGreenlet.__run_task" if is_in("gevent.threadpool")? => {
                    local("thread_result").and_then(|result| anchored(&result.getattr("receiver")?)).ok()
                }
                "WorkerThread.run" if is_in("anyio._backends._asyncio")? => None,
                "WorkerThread._handle_job" if is_in("trio._core._thread_cache")? => None,
                // `_worker` without a `_WorkItem.run` frame inside it is running the pool's initializer, and not a call.
                "_worker" if is_in("concurrent.futures.thread")? => None,
                "worker" if is_in("multiprocessing.pool")? => {
                    let number = |name| local(name).ok()?.extract::<u64>().ok();
                    number("job").zip(number("i")).map(|(job, part)| (1 << 63 | job << 32 | part, None))
                }
                _ => {
                    frame = frame.getattr(intern!(py, "f_back"))?;
                    continue;
                }
            };
            return Ok(Self { is_pool: true, pool_call, ..stack });
        }
        Ok(stack)
    }
}

/// The current `contextvars` context, followed by those from which this thread has entered it. Trio and Twisted enter a context
/// for each task.
fn contexts(py: Python<'_>) -> PyResult<Vec<Bound<'_, PyAny>>> {
    let imports = IMPORTS.wait();
    // No Python function returns the current context itself. But a `Token` refers to the context, and each context refers to
    // the previous one.
    let mut context = first_referent(&imports.variable.bind(py).call_method1(intern!(py, "set"), (true,))?)?;
    let (class, mut contexts) = (context.get_type(), Vec::new());
    while context.get_type().is(&class) {
        contexts.push(context.clone());
        context = first_referent(&context)?;
    }
    Ok(contexts)
}

fn thread_number() -> u64 {
    thread_local!(static NUMBER: Arc<u64> = {
        let number = Arc::new(new_number());
        THREADS.lock().unpoisoned().insert(crate::system::thread_ident(), Arc::downgrade(&number));
        number
    });
    NUMBER.try_with(|number| **number).unwrap_or_else(|_| new_number())
}

/// Calls `work` with the numbers that these running Python threads have in an [`Owner`]. No thread gets a number meanwhile.
pub(crate) fn with_thread_numbers(idents: &HashSet<c_ulong>, work: impl FnOnce(&[u64])) {
    let threads = THREADS.lock().unpoisoned();
    work(&idents.iter().filter_map(|ident| Some(*threads.get(ident)?.upgrade()?)).collect::<Vec<_>>());
}

/// Whether gevent runs greenlets in this thread. It neither imports gevent nor creates a hub.
pub(crate) fn has_gevent_hub(py: Python<'_>) -> PyResult<bool> {
    Ok(call_if_imported(intern!(py, "gevent._hub_local"), intern!(py, "get_hub_if_exists"))?.is_some())
}

/// Calls a module's function without arguments. Returns `None` if the module has not been imported or the function returns
/// `None`.
fn call_if_imported<'py>(
    module: &Bound<'py, PyString>,
    function: &Bound<'py, PyString>,
) -> PyResult<Option<Bound<'py, PyAny>>> {
    let Some(module) = IMPORTS.wait().modules.bind(module.py()).get_item(module)? else { return Ok(None) };
    // Another thread may still be importing the module.
    let Some(function) = module.getattr_opt(function)? else { return Ok(None) };
    Ok(Some(function.call0()?).filter(|result| !result.is_none()))
}
