//! Warnings of a running client: a fallback to plain text, an expired certificate, a renewed file that cannot be used, a lock that is
//! busy with a claim that looks dead, or the outage of a campaign.
//!
//! They can arise at any time, long after [`EngineInfo::warnings`](crate::EngineInfo::warnings) was filled. leasehold logs
//! nothing itself, so a program should add the `Tracing` observer or call [`set_handler`].

use std::sync::{Arc, Mutex, OnceLock, RwLock, Weak};

use crate::error::Result;
use crate::examine::Finding;
use crate::sync::Unpoisoned;

static HANDLER: RwLock<Option<fn(&str)>> = RwLock::new(None);
static URGENT_HANDLER: OnceLock<fn(&str)> = OnceLock::new();

tokio::task_local! {
    static COLLECTOR: Arc<Collector>;
}

/// Sets the function that receives the warnings of all engines in this process. It is called during requests, so it must not
/// block or panic.
pub fn set_handler(handler: fn(&str)) {
    *HANDLER.write().unpoisoned() = Some(handler);
}

/// Like [`set_handler`], unless there is a handler. Not part of the stable API.
#[doc(hidden)]
pub fn set_default_handler(handler: fn(&str)) {
    HANDLER.write().unpoisoned().get_or_insert(handler);
}

/// Sets a function that receives the warnings about claims that look dead, or that exclusion is at risk, in place of the general
/// handler. Only the first call has an effect. Not part of the stable API.
#[doc(hidden)]
pub fn set_urgent_handler(handler: fn(&str)) {
    URGENT_HANDLER.get_or_init(|| handler);
}

pub(crate) fn emit_urgent(warning: &str) {
    URGENT_HANDLER.get().map_or_else(|| emit(&warning), |handler| handler(warning));
}

fn emit_finding(finding: &Finding) {
    if finding.is_exclusion_at_risk() { emit_urgent(&finding.to_string()) } else { emit(finding) }
}

pub(crate) fn emit(warning: &impl ToString) {
    let handler = *HANDLER.read().unpoisoned();
    if let Some(handler) = handler {
        handler(&crate::escape::message(&warning.to_string()));
    }
}

/// Runs `work`, and returns the findings about the connections of the engines that it opens. Besides the warnings, which then do not
/// reach the handler, they say when each certificate expires. `leasehold doctor` prints them.
///
/// # Cancel safety
/// If the future is dropped, the findings are lost.
pub async fn examine<T>(work: impl Future<Output = T>) -> (T, Vec<Finding>) {
    collect(true, work).await
}

/// Runs `opening`, which opens an engine. If that fails, its warnings are added to the error, because they often explain it.
///
/// # Cancel safety
/// If the future is dropped, the warnings are lost.
pub async fn explain<T>(opening: impl Future<Output = Result<T>>) -> Result<T> {
    let opening = Box::pin(opening);
    if COLLECTOR.try_with(|_| ()).is_ok() {
        return opening.await;
    }
    match collect(false, opening).await {
        (Err(error), findings) => {
            let message = error.to_string();
            let others = findings.iter().filter(|found| !message.starts_with(&found.to_string()));
            Err(others.fold(error, |error, found| error.with("warning", found)))
        }
        (opened, findings) => {
            findings.iter().for_each(emit_finding);
            opened
        }
    }
}

async fn collect<T>(is_examining: bool, work: impl Future<Output = T>) -> (T, Vec<Finding>) {
    let collector = Arc::new(Collector { is_examining, findings: Mutex::new(Some(Vec::new())) });
    let output = COLLECTOR.scope(Arc::clone(&collector), work).await;
    let findings = collector.findings.lock().unpoisoned().take();
    (output, findings.unwrap_or_default())
}

#[derive(Debug)]
struct Collector {
    is_examining: bool,
    /// `None` once they have been returned.
    findings: Mutex<Option<Vec<Finding>>>,
}

impl Collector {
    /// Adds a finding. Returns `false` if it is too late, because the findings have already been returned.
    fn add(&self, finding: &Finding) -> bool {
        let mut findings = self.findings.lock().unpoisoned();
        let Some(findings) = &mut *findings else { return false };
        if !findings.contains(finding) {
            findings.push(finding.clone());
        }
        true
    }
}

/// Reports one condition of an engine's connections, such as an expired certificate, from any task. Create it while the
/// engine is being opened, so that its findings reach [`examine`] and [`explain`].
#[derive(Debug)]
pub struct Reporter {
    collector: Weak<Collector>,
    last: Mutex<Option<Finding>>,
}

impl Default for Reporter {
    fn default() -> Self {
        Self { collector: COLLECTOR.try_with(Arc::downgrade).unwrap_or_default(), last: Mutex::default() }
    }
}

impl Reporter {
    /// Reports a warning, unless it repeats the previous one.
    pub fn warn(&self, finding: Finding) {
        let previous = self.last.lock().unpoisoned().replace(finding.clone());
        if previous.as_ref() != Some(&finding)
            && !self.collector.upgrade().is_some_and(|collector| collector.add(&finding))
        {
            emit_finding(&finding);
        }
    }

    /// Records that the condition has ended, so that it is reported again if it recurs.
    pub fn clear(&self) {
        *self.last.lock().unpoisoned() = None;
    }

    /// Whether the engine was opened within a call of [`examine`] that is still running.
    pub fn is_examining(&self) -> bool {
        self.collector.upgrade().is_some_and(|collector| collector.is_examining)
    }

    /// Adds findings to the result of [`examine`]. Outside of it, `findings` is not called.
    pub fn note(&self, findings: impl FnOnce() -> Vec<Finding>) {
        if let Some(collector) = self.collector.upgrade().filter(|collector| collector.is_examining) {
            for finding in findings() {
                collector.add(&finding);
            }
        }
    }
}
