//! Finds the owner of a request: its task, its greenlet, the call that a pool is running, or else its context. ADR 65 gives the reasons.

use std::collections::{BTreeMap, HashSet};
use std::ffi::c_ulong;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use leasehold_binding::{Owner, lock};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyWeakrefReference};

/// Like PyO3's `intern!`, but keeps the GIL at its first use. A child that was forked during PyO3's would wait for it forever.
macro_rules! intern {
    ($py:expr, $text:literal) => {{
        static TEXT: OnceLock<Py<PyString>> = OnceLock::new();
        TEXT.get_or_init(|| PyString::intern($py, $text).unbind()).bind($py)
    }};
}

struct Imports {
    /// `sys.modules`.
    modules: Py<PyDict>,
    /// `sys._getframe`.
    get_frame: Py<PyAny>,
    /// `gc.get_referents`.
    get_referents: Py<PyAny>,
    /// A context variable, which is set only for its token.
    variable: Py<PyAny>,
}

static IMPORTS: OnceLock<Imports> = OnceLock::new();
/// The number of each thread that has asked for a lock, by Python's identifier. It dies before another thread can get that.
static THREADS: Mutex<BTreeMap<c_ulong, Weak<u64>>> = Mutex::new(BTreeMap::new());

/// Bits of `co_flags`.
const CO_GENERATOR: u32 = 0x20;
const CO_COROUTINE: u32 = 0x80;

pub(crate) fn import(py: Python<'_>) -> PyResult<()> {
    let sys = py.import("sys")?;
    let _ = IMPORTS.set(Imports {
        modules: sys.getattr("modules")?.cast_into::<PyDict>()?.unbind(),
        get_frame: sys.getattr("_getframe")?.unbind(),
        get_referents: py.import("gc")?.getattr("get_referents")?.unbind(),
        variable: py.import("contextvars")?.call_method1("ContextVar", ("leasehold_locks.owner",))?.unbind(),
    });
    Ok(())
}

/// Keeps an owner's id unique. CPython gives all callers the same weak reference to an object, and the id is its address.
pub(crate) type Anchor = Option<Py<PyWeakrefReference>>;

/// The owner of a request that this asyncio task awaits, or else of one that blocks.
pub(crate) fn current<'py>(py: Python<'py>, task: Option<Bound<'py, PyAny>>) -> PyResult<(Owner, Anchor)> {
    let mut owner = Owner { thread: thread_number(), ..Owner::default() };
    let greenlet = if task.is_none() { greenlet(py)? } else { None };
    // A blocking wait lets only gevent's greenlets run, and all of those would see one event loop as theirs.
    let yields = task.is_some() || greenlet.is_some() && has_gevent_hub(py)?;
    let in_loop =
        !yields && call_if_imported(intern!(py, "_asyncio"), intern!(py, "_get_running_loop"))?.is_some();
    let task =
        if in_loop { call_if_imported(intern!(py, "asyncio"), intern!(py, "current_task"))? } else { task };
    let stack = if task.is_some() { Stack::default() } else { Stack::read(py)? };
    (owner.coroutine, owner.generator) = (stack.coroutine, stack.generator);
    owner.blocks_thread = !yields && (in_loop || greenlet.is_some() || stack.coroutine.is_some());
    let (id, anchor) = match (task.or(greenlet), stack.pool_call) {
        (Some(unit), _) => anchored(&unit)?,
        (None, Some(call)) if !owner.blocks_thread => call,
        (None, _) => {
            let (context, is_nested) = context(py)?;
            owner.blocks_thread |= is_nested && !stack.is_pool;
            owner.is_thread = !owner.blocks_thread && !stack.is_pool;
            anchored(&context)?
        }
    };
    Ok((Owner { id, ..owner }, anchor))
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

/// The main greenlet counts as its thread, because it may have taken a lock before there was a hub. So does a thread pool's.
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
    /// The call that this thread runs for a pool of the standard library or of gevent. Those keep one context for all calls.
    pool_call: Option<(u64, Anchor)>,
    /// The addresses of the outermost such frames.
    coroutine: Option<u64>,
    generator: Option<u64>,
}

impl Stack {
    fn read(py: Python<'_>) -> PyResult<Self> {
        let (mut stack, mut inner_generator) = (Self::default(), None);
        let Ok(mut frame) = IMPORTS.wait().get_frame.bind(py).call0() else { return Ok(stack) };
        while !frame.is_none() {
            let code = frame.getattr(intern!(py, "f_code"))?;
            let function = code.getattr(intern!(py, "co_qualname"))?;
            let function: &str = function.extract()?;
            // The generators of `@contextmanager` and of expressions are part of their caller's flow.
            if !function.starts_with("_GeneratorContextManager.") {
                stack.generator = inner_generator.or(stack.generator);
            }
            let flags: u32 = code.getattr(intern!(py, "co_flags"))?.extract()?;
            inner_generator =
                (flags & CO_GENERATOR != 0 && !function.ends_with("<genexpr>")).then(|| address(&frame));
            if flags & CO_COROUTINE != 0 {
                stack.coroutine = Some(address(&frame));
            }
            let local = |name| frame.getattr(intern!(py, "f_locals"))?.get_item(name);
            let is_in = |module| frame.getattr("f_globals")?.call_method1("get", ("__name__",))?.eq(module);
            let pool_call = match function {
                "_WorkItem.run" if is_in("concurrent.futures.thread")? => Some(anchored(&local("self")?)?),
                "_WorkerGreenlet.__run_task" if is_in("gevent.threadpool")? => {
                    local("thread_result").and_then(|result| anchored(&result.getattr("receiver")?)).ok()
                }
                "WorkerThread.run" if is_in("anyio._backends._asyncio")? => None,
                "WorkerThread._handle_job" if is_in("trio._core._thread_cache")? => None,
                // The pool's initializer.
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

/// The current context, and whether this thread has entered it from another one, as Trio and Twisted do for each task.
fn context(py: Python<'_>) -> PyResult<(Bound<'_, PyAny>, bool)> {
    let imports = IMPORTS.wait();
    let first_referent = |object| imports.get_referents.bind(py).call1((object,))?.get_item(0);
    // No function returns the context itself. A token refers to it, and it refers to the previous one.
    let context = first_referent(imports.variable.bind(py).call_method1(intern!(py, "set"), (true,))?)?;
    let is_nested = first_referent(context.clone())?.get_type().is(context.get_type());
    Ok((context, is_nested))
}

fn thread_number() -> u64 {
    thread_local!(static NUMBER: Arc<u64> = {
        let number = Arc::new(new_number());
        lock(&THREADS).insert(crate::system::thread_ident(), Arc::downgrade(&number));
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
