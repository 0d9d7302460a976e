//! The arguments of `leasehold elect`.

use std::time::Duration;

use leasehold::PAYLOAD_BYTES_MAX;
use leasehold::url::parse_duration;

use crate::run::CommandArgs;

const HELP: &str = include_str!("../help/elect.txt");
const LONG_HELP: &str = concat!(include_str!("../help/environment.txt"), include_str!("../help/elect.txt"));
const USAGE: &str = "leasehold elect [OPTIONS] <NAME> --address <ADDRESS> [--] <CMD>...\n       \
                     leasehold elect [OPTIONS] <NAME> --address <ADDRESS> -c <STRING>";

/// Take part in a leader election, and run a command while leading
///
/// Waits until this process is the leader, then runs CMD as `leasehold run` does, and stops CMD before the leader's lease
/// ends. CMD gets the leader's fencing token, which is called its term, in LEASEHOLD_TOKEN. When CMD exits or the lock is
/// lost, this process stops leading, and waits to be elected again.
///
/// A TIME is a number of seconds, or has units: 30, 500ms, 1.5s, '5 min', 1h30m, 1d.
#[derive(Debug, clap::Args)]
#[command(override_usage = USAGE, after_help = HELP, after_long_help = LONG_HELP)]
pub(crate) struct ElectArgs {
    /// Name of the election: 1 to 255 bytes without control characters
    pub(crate) name: String,

    /// Where others can reach this process while it leads; `leasehold leader` prints it. At most 1,024 bytes
    #[arg(long, value_parser = parse_address)]
    pub(super) address: String,

    /// Time to live: if the leader's machine fails, the leader is replaced this long after its last renewal [default: 30s,
    /// or the TTL that the configuration file gives for NAME]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub(super) ttl: Option<Duration>,

    /// Grace period: the time that CMD gets between SIGTERM and SIGKILL when this process stops leading [default: 5s]
    ///
    /// If the TTL is under 12s, the default is a quarter of the TTL instead.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub(super) grace: Option<Duration>,

    /// Keep retrying if the engine denies access or has corrupt data, as during a password rotation or a restore
    ///
    /// `leasehold` still exits if such an error happens at the start, before this process has become the leader or a
    /// waiting candidate.
    #[arg(long)]
    pub(super) keep_trying: bool,

    /// Never exit because of SIGHUP, SIGUSR1 or SIGUSR2: forward them to CMD while it runs, and ignore them otherwise
    #[arg(long)]
    pub(super) survive_reload: bool,

    #[command(flatten)]
    pub(super) command: CommandArgs,

    #[command(flatten)]
    pub(super) check: super::check::Check,

    #[command(flatten)]
    pub(crate) metrics: crate::metrics::MetricsArgs,
}

fn parse_address(text: &str) -> Result<String, String> {
    match text.len() {
        _ if text.trim().is_empty() => Err("the address is empty; give one such as `10.0.0.7:80`".into()),
        bytes if bytes > PAYLOAD_BYTES_MAX => {
            Err(format!("the address has {bytes} bytes; shorten it to at most {PAYLOAD_BYTES_MAX}"))
        }
        _ => Ok(text.to_owned()),
    }
}
