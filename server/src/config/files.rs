//! Reads the tokens file and the certificate, and reloads them when they change.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::{Env, Error, ErrorKind, Result};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::text;
use log::Level;

/// The maximum size of a file, in bytes.
pub(crate) const FILE_BYTES_MAX: usize = 4 << 20;

/// The pause between two checks for a change.
const RELOAD_INTERVAL: Duration = Duration::from_millis(500);

/// Builds the error for invalid settings or an unusable file. Control characters are escaped, because the message may quote the
/// file.
pub(crate) fn refusal(message: &str) -> Error {
    let mut line = String::new();
    for c in message.chars() {
        if c.is_control() { line.extend(c.escape_default()) } else { line.push(c) }
    }
    Error::new(ErrorKind::InvalidInput, "serve", line)
}

/// A file, and the command-line flag that names it.
#[derive(Clone)]
pub(crate) struct Source {
    flag: &'static str,
    path: PathBuf,
    /// The advice that the error gives if the file does not exist.
    if_missing: &'static str,
}

impl Source {
    pub(crate) fn new(flag: &'static str, path: &Path, if_missing: &'static str) -> Self {
        Self { flag, path: path.to_owned(), if_missing }
    }

    /// Reads the file. It cannot be a pipe, because it is read again and again.
    pub(crate) fn read(&self) -> Result<String> {
        text::read_regular(&self.path, FILE_BYTES_MAX as u64).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.unusable(&format!("it does not exist; {}", self.if_missing)),
            _ => self.unusable(&error.to_string()),
        })
    }

    pub(crate) fn unusable(&self, why: &str) -> Error {
        refusal(&format!("cannot use `{} {}`: {why}", self.flag, self.path.display()))
    }
}

/// A function that parses the files into a value. It gets the files, and their contents in the same order.
type Parse<T> = fn(&[Source], &[String]) -> Result<T>;

/// A value that is parsed from files, and replaced when they change. While the files are invalid, the last valid value stays in
/// use.
pub(crate) struct Reloaded<T> {
    sources: Arc<[Source]>,
    parse: Parse<T>,
    value: Mutex<Arc<T>>,
    /// The files' contents at startup. [`Self::watch`] takes them as the baseline for detecting changes.
    initial: Mutex<Vec<String>>,
}

impl<T> Reloaded<T> {
    pub(crate) fn load(sources: Vec<Source>, parse: Parse<T>) -> Result<Self> {
        let contents = read_all(&sources)?;
        let value = Mutex::new(Arc::new(parse(&sources, &contents)?));
        Ok(Self { sources: sources.into(), parse, value, initial: Mutex::new(contents) })
    }

    pub(crate) fn get(&self) -> Arc<T> {
        Arc::clone(&self.value.lock().unpoisoned())
    }

    /// Reloads the files for as long as the service runs, and logs each change once. `what` names the value in the log.
    ///
    /// Changes are detected by comparing contents, not timestamps. That covers a write, a rename and a new symbolic link alike.
    ///
    /// `fault` returns the reason why a parsed value cannot be used right now, such as a certificate that is not valid yet. A new
    /// value with a fault is held back until its fault ends, or until the current value has a fault too.
    pub(crate) async fn watch(
        &self,
        env: &Env,
        log: fn(Level, &str),
        what: &str,
        fault: fn(&T) -> Option<String>,
    ) {
        let mut seen = Ok(std::mem::take(&mut *self.initial.lock().unpoisoned()));
        let (mut held_back, mut logged_fault) = (None, None);
        loop {
            let current_fault = fault(&self.get());
            if let Some(why) = current_fault.as_ref().filter(|_| current_fault != logged_fault) {
                log(Level::Warn, &format!("clients cannot use {what}: {why}"));
            }
            logged_fault = current_fault;
            env.clock.sleep_until(env.now() + RELOAD_INTERVAL).await;
            let is_no_worse = |new: &T| fault(new).is_none() || logged_fault.is_some();
            if let Some(parsed) = self.parse_if_changed(&mut seen).await {
                let refusal = match &parsed {
                    Ok(new) => fault(new).filter(|_| !is_no_worse(new)),
                    Err(why) => Some(why.clone()),
                };
                if let Some(why) = refusal {
                    log(Level::Warn, &format!("still using {what} from before: {why}"));
                }
                held_back = parsed.ok();
            }
            if let Some(new) = held_back.take_if(|new| is_no_worse(new)) {
                *self.value.lock().unpoisoned() = Arc::new(new);
                log(Level::Info, &format!("reloaded {what}"));
            }
        }
    }

    /// Reads the files. If the result differs from `seen`, this stores it in `seen` and returns the parsed value or the error.
    /// Otherwise it returns `None`.
    async fn parse_if_changed(&self, seen: &mut Result<Vec<String>, String>) -> Option<Result<T, String>> {
        let sources = Arc::clone(&self.sources);
        let read =
            leasehold_core::kit::thread::run(move || read_all(&sources).map_err(|why| why.to_string()));
        *seen = read.await.ok().filter(|contents| *contents != *seen)?;
        let parse =
            |contents: &Vec<String>| (self.parse)(&self.sources, contents).map_err(|why| why.to_string());
        Some(seen.as_ref().map_err(String::clone).and_then(parse))
    }
}

fn read_all(sources: &[Source]) -> Result<Vec<String>> {
    sources.iter().map(Source::read).collect()
}
