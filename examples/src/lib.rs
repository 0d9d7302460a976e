//! Helpers for the examples: arguments, a shop in a SQLite file, and child processes.
//!
//! Each program prints what happens without the lock and with it. By default the locks are in a temporary SQLite file.
//! Pass `--engine URL` to keep them in Redis or PostgreSQL.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use leasehold::Client;
use leasehold_fence::sql::{Dialect, Table, schema};
use rusqlite::Connection;
use tempfile::TempDir;

/// The Rust blocks of the reference pages as doctests. The build script generates them.
#[cfg(doctest)]
mod manual {
    include!(concat!(env!("OUT_DIR"), "/manual.rs"));
}

#[cfg(doctest)]
#[doc = include_str!("../../CONTRIBUTING.md")]
mod contributing {}

/// The result of an example.
pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// An example's temporary directory and engine URL.
#[derive(Debug)]
pub struct Stage {
    directory: TempDir,
    engine: String,
}

impl Stage {
    /// Parses the program's arguments.
    ///
    /// # Errors
    /// If there are arguments other than `--engine URL`.
    pub fn new() -> Outcome<Self> {
        let directory = tempfile::Builder::new().prefix("leasehold-").tempdir()?;
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        let engine = match &arguments[..] {
            [] => format!("sqlite:{}", directory.path().join("locks.db").display()),
            [flag, url] if flag == "--engine" => url.clone(),
            other => return Err(format!("unknown arguments {other:?}; give --engine URL, or none").into()),
        };
        Ok(Self { directory, engine })
    }

    /// The URL of the engine.
    pub fn engine(&self) -> &str {
        &self.engine
    }

    /// The path of a file in the temporary directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Connects to the engine.
    ///
    /// # Errors
    /// The engine's error.
    pub async fn locks(&self) -> Outcome<Client> {
        Ok(leasehold::connect(&self.engine).await?)
    }
}

/// A lock's name that no other run of the example uses.
pub fn unique(name: &str) -> String {
    format!("example/{}/{name}", std::process::id())
}

/// Creates a database with these tables and the fence's table of marks.
///
/// # Errors
/// SQLite's error.
pub fn database(file: &Path, tables: &str) -> Outcome<Connection> {
    let connection = reopen(file)?;
    connection.execute_batch("PRAGMA journal_mode = WAL")?;
    connection.execute_batch(&schema::table(Dialect::Sqlite, &Table::new()))?;
    connection.execute_batch(tables)?;
    Ok(connection)
}

/// Opens another connection to the database.
///
/// # Errors
/// SQLite's error.
pub fn reopen(file: &Path) -> Outcome<Connection> {
    let connection = Connection::open(file)?;
    connection.busy_timeout(Duration::from_secs(30))?;
    Ok(connection)
}

/// A child process of this program. It waits for a line on its input before each step, and reports in one line.
#[derive(Debug)]
pub struct Actor {
    child: Child,
    to: ChildStdin,
    from: BufReader<ChildStdout>,
}

impl Actor {
    /// Starts the process with these arguments.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(arguments: &[&str]) -> Outcome<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut child = command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (to, from) = (child.stdin.take().ok_or("no input")?, child.stdout.take().ok_or("no output")?);
        Ok(Self { child, to, from: BufReader::new(from) })
    }

    /// Tells the process to take its next step.
    ///
    /// # Errors
    /// If it has ended.
    pub fn go_on(&mut self) -> Outcome {
        Ok(self.to.write_all(b"\n").and_then(|()| self.to.flush())?)
    }

    /// Reads the process's next report.
    ///
    /// # Errors
    /// If it has exited without a report.
    pub fn says(&mut self) -> Outcome<String> {
        let mut line = String::new();
        if self.from.read_line(&mut line)? == 0 {
            return Err("a child process exited without a report".into());
        }
        Ok(line.trim_end().to_owned())
    }

    /// Its process id.
    pub fn pid(&self) -> nix::unistd::Pid {
        nix::unistd::Pid::from_raw(self.child.id().cast_signed())
    }
}

impl Drop for Actor {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// In a child process, waits until the parent tells it to continue.
///
/// # Errors
/// If the parent has exited.
pub fn wait_for_cue() -> Outcome {
    if std::io::stdin().lock().read_line(&mut String::new())? == 0 {
        return Err("the parent process has exited".into());
    }
    Ok(())
}

/// Simulates slow work.
pub fn work(span: Duration) {
    std::thread::sleep(span);
}

/// Prints a line for the user, a test or the parent process.
#[expect(clippy::print_stdout, reason = "it is what the examples are for")]
pub fn say(line: impl std::fmt::Display) {
    println!("{line}");
}
