//! The arguments that `run` and `elect` have in common.

use std::ffi::OsString;

use clap::{Args, ValueHint};

// This is not a doc comment, because clap would use a doc comment as the description of the subcommand.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct CommandArgs {
    /// Declare that CMD sends its fencing token, LEASEHOLD_TOKEN, to a storage that rejects outdated tokens
    ///
    /// This option checks nothing itself. You must pass it if the lock's route in the configuration file has
    /// `fencing = "required"`.
    #[arg(long)]
    pub(crate) fenced: bool,

    /// Send CMD SIGKILL at once, without SIGTERM, if the engine reports that the lock is lost or revoked
    ///
    /// The engine reports a loss after `leasehold unlock --force`, after the holder's database session has ended, or after it
    /// has lost its data. The next holder may then already be running, so even without this option SIGKILL follows SIGTERM
    /// after 0.5s. If the engine is only unreachable, the lease is still valid, and CMD still gets its grace period.
    #[arg(long)]
    pub(crate) kill_on_loss: bool,

    /// Keep the engine's URL and credentials out of CMD's environment
    ///
    /// Removes LEASEHOLD_ENGINE_FILE, every variable whose value is the URL, and the credential variables of the engine in
    /// use, such as PGPASSWORD. LEASEHOLD_ENGINE is set to the empty string. If CMD itself calls `leasehold`, that call
    /// therefore fails unless it names an engine.
    #[arg(long)]
    pub(crate) no_engine_env: bool,

    /// Run this string with `/bin/sh -c` instead of CMD
    #[arg(short = 'c', long = "command", value_name = "STRING", conflicts_with = "program")]
    #[arg(value_hint = ValueHint::CommandString)]
    pub(crate) script: Option<OsString>,

    /// The command and its arguments
    #[arg(value_name = "CMD", trailing_var_arg = true, required_unless_present = "script")]
    #[arg(value_hint = ValueHint::CommandWithArguments)]
    pub(crate) program: Vec<OsString>,
}

impl CommandArgs {
    /// The program to run, and its arguments.
    pub(crate) fn words(&self) -> Vec<OsString> {
        match &self.script {
            Some(script) => vec!["/bin/sh".into(), "-c".into(), script.clone()],
            None => self.program.clone(),
        }
    }

    /// Refuses `run -- rm file`, which clap reads as the lock `rm` and the program `file`. It is what
    /// `run $NAME -- rm file` becomes if the variable is empty. `words` is the whole command line.
    pub(crate) fn check_name_is_present(&self, name: &str, words: &[OsString]) -> Result<(), &'static str> {
        match &words[..words.len().saturating_sub(self.program.len())] {
            [.., dashes, last] if dashes == "--" && last == name && self.script.is_none() => {
                Err("the lock's name is missing before `--`")
            }
            _ => Ok(()),
        }
    }
}
