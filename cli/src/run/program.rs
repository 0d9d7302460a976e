//! Explains why a command cannot be started, and finds that out in advance where possible.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};

use super::command::CommandArgs;
use crate::engine::url::{abbreviated, is_engine_url};
use crate::exit::{Failure, NOT_EXECUTABLE, NOT_FOUND};
use crate::output::printable;

/// Where `execvp` searches if PATH is not set.
const PATH_DEFAULT: &str = "/bin:/usr/bin";
/// How much of a `#!` line the kernel reads.
const SHEBANG_BYTES: usize = 256;

/// Returns the failure to report if starting `command` gave this `error`.
pub(super) fn not_started(command: &[OsString], error: &io::Error) -> Failure {
    let program = command.first().map(OsString::as_os_str).unwrap_or_default();
    let text = program.to_string_lossy();
    let name = shown(&text);
    let problem = match error.kind() {
        io::ErrorKind::NotFound if command.len() == 1 && text.contains([' ', ';', '|', '&']) => {
            "; to run a shell command, use `-c STRING` or `sh -c STRING`"
        }
        io::ErrorKind::NotFound => ", or the interpreter in its `#!` line is missing",
        // One unreadable directory in PATH turns "not found" into "permission denied".
        io::ErrorKind::PermissionDenied
            if !has_directory(program) && !candidates(program).iter().any(|path| path.exists()) =>
        {
            " in the accessible directories of PATH"
        }
        _ => return Failure::new(NOT_EXECUTABLE, format!("`{name}` cannot be executed: {error}")),
    };
    Failure::new(NOT_FOUND, format!("`{name}` was not found{problem}"))
}

/// Checks, without starting the command, that its program and that program's interpreter exist and are executable. If not,
/// returns the failure that a start would give.
pub(super) fn check(command: &[OsString]) -> Result<(), Failure> {
    let program = command.first().map(OsString::as_os_str).unwrap_or_default();
    let mut error = Errno::ENOENT;
    for path in candidates(program) {
        let interpreter = || interpreter(&path).map_or(Ok(()), |path| executable(&path));
        match executable(&path).and_then(|()| interpreter()) {
            Ok(()) => return Ok(()),
            Err(Errno::EACCES) => error = Errno::EACCES,
            Err(_) => {}
        }
    }
    Err(not_started(command, &error.into()))
}

/// If the command's program is missing or not executable now, returns a message that says so. That is no reason to stop
/// waiting for the lock, because its current holder may still install the program.
pub(crate) fn command_problem(command: &CommandArgs) -> Option<String> {
    let program = command.words().into_iter().next().filter(|program| which::which(program).is_err())?;
    let exists = has_directory(&program) && std::fs::exists(&program).unwrap_or(true);
    let problem = if exists { "is not executable" } else { "was not found" };
    let name = shown(&program.to_string_lossy());
    Some(format!("`{name}` {problem}; it will be looked up again once the lock is acquired"))
}

fn shown(program: &str) -> String {
    if is_engine_url(program) { abbreviated(program) } else { printable(program).into() }
}

fn has_directory(program: &OsStr) -> bool {
    program.as_bytes().contains(&b'/')
}

/// The paths that `execvp` tries.
fn candidates(program: &OsStr) -> Vec<PathBuf> {
    if has_directory(program) || program.is_empty() {
        return vec![program.into()];
    }
    let paths = std::env::var_os("PATH").unwrap_or_else(|| PATH_DEFAULT.into());
    std::env::split_paths(&paths).map(|directory| directory.join(program)).collect()
}

fn executable(path: &Path) -> Result<(), Errno> {
    access(path, AccessFlags::X_OK)?;
    if path.is_file() { Ok(()) } else { Err(Errno::EACCES) }
}

/// The program in a script's `#!` line.
fn interpreter(script: &Path) -> Option<PathBuf> {
    let mut start = [0; SHEBANG_BYTES];
    let count = File::open(script).and_then(|mut file| file.read(&mut start)).ok()?;
    let line = start[..count].strip_prefix(b"#!")?.split(|&byte| byte == b'\n').next()?;
    let word = line.split(|byte| b" \t".contains(byte)).find(|word| !word.is_empty())?;
    Some(OsStr::from_bytes(word).into())
}
