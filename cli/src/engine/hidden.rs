//! Removes a secret in `--engine URL` from the process's arguments, which every user of the machine can read.
//!
//! The process executes itself again, with the URL in its environment, which only its own user can read.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::url::{abbreviated, may_have_secret};
use crate::exit::Failure;

/// Holds the URL whose abbreviation is the argument.
pub(super) const VARIABLE: &str = "LEASEHOLD_ENGINE_ARGUMENT";

/// Returns the URL that `argument` stands for. If the arguments still show a secret, it replaces the process instead.
pub(crate) fn hide_secret(argument: String) -> Result<String, Failure> {
    if let Some(url) = env::var(VARIABLE).ok().filter(|url| abbreviated(url) == argument) {
        return Ok(url);
    }
    let mut words: Vec<OsString> = env::args_os().collect();
    let joined = format!("--engine={argument}");
    let is_url = |&at: &usize| words[at] == *joined || words[at] == *argument && words[at - 1] == "--engine";
    let Some(at) = (1..words.len()).find(is_url).filter(|_| may_have_secret(&argument)) else {
        return Ok(argument);
    };
    let option = if words[at] == *joined { "--engine=" } else { "" };
    words[at] = format!("{option}{}", abbreviated(&argument)).into();
    let error = match env::current_exe() {
        Ok(program) => Command::new(program).arg0(&words[0]).args(&words[1..]).env(VARIABLE, argument).exec(),
        Err(error) => error,
    };
    Err(Failure::internal(
        "cannot remove the URL from the process list; use `--engine-file` or LEASEHOLD_ENGINE",
    )(error))
}
