//! The global options that choose the engine.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::ValueHint;

/// The heading of the options that every subcommand takes.
pub(crate) const GLOBAL: &str = "Global options";

// The environment variables are not declared to clap, which would print their values in the help.
#[derive(Debug, clap::Args)]
pub(crate) struct EngineArgs {
    /// URL of the engine that stores the locks [env: LEASEHOLD_ENGINE] [default: `sqlite:`, per user on this machine]
    ///
    /// The default is a SQLite file of your own, usually ~/.local/state/leasehold/locks.db, so its locks do not exclude
    /// other users or other machines. `sqlite:/path/to/locks.db` shares locks between users, and a server such as
    /// `postgres://USER@HOST/DATABASE` shares them between machines. `leasehold engines` lists all engines.
    ///
    /// Jobs and elections have no default. The default is also refused if LEASEHOLD_URL names another engine.
    #[arg(long = "engine", global = true, value_name = "URL", help_heading = GLOBAL)]
    pub(crate) url: Option<String>,

    /// Read the engine URL from a file [env: LEASEHOLD_ENGINE_FILE]
    #[arg(long = "engine-file", global = true, value_name = "FILE", help_heading = GLOBAL)]
    #[arg(value_hint = ValueHint::FilePath)]
    pub(crate) file: Option<PathBuf>,

    /// Use this configuration file, which chooses an engine for each lock by its name [env: LEASEHOLD_CONFIG]
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL, value_hint = ValueHint::FilePath)]
    pub(crate) config: Option<PathBuf>,

    /// Get the engine's password or access token from this shell command [env: LEASEHOLD_PASSWORD_COMMAND]
    ///
    /// The command must finish within 30s, and print either the password on one line, or a JSON object with `username` and
    /// `password`. `leasehold` runs it again when the server refuses the login. It also runs it before opening a new
    /// connection, if the last result is over 30s old.
    #[arg(long, global = true, value_name = "SHELL", help_heading = GLOBAL, value_hint = ValueHint::CommandString)]
    pub(crate) password_command: Option<OsString>,
}
