//! The arguments of `leasehold run`. The short flags and most aliases are those of flock(1).

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use clap::error::ErrorKind;
use leasehold::Token;
use leasehold::url::parse_duration;

use super::command::CommandArgs;
use super::job_args::JobArgs;
use super::pool::Members;

// In these files a paragraph is one line, which clap wraps to the terminal; tables stay under 80 columns. They are also
// the sections of the man pages: `manual/sections.rs` has the format.
const EXIT_CODES: &str = include_str!("../help/exit_codes.txt");
const LONG_HELP: &str = concat!(
    include_str!("../help/environment.txt"),
    include_str!("../help/run.txt"),
    include_str!("../help/exit_codes.txt")
);
const USAGE: &str =
    "leasehold run [OPTIONS] <NAME> [--] <CMD>...\n       leasehold run [OPTIONS] <NAME> -c <STRING>";

/// Run a command while holding a lock
///
/// Waits for the lock in first-come, first-served order, runs CMD, renews the lock while CMD runs, and releases it
/// afterwards. CMD is stopped before its lease ends, even if the engine becomes unreachable or `leasehold` itself is
/// stopped or killed.
///
/// Options go before or after NAME. Everything from the first word of CMD on is passed to CMD. A TIME is a number of
/// seconds, or has units: 30, 500ms, 1.5s, '5 min', 1h30m, 1d.
#[derive(Debug, Args)]
#[command(override_usage = USAGE, after_help = EXIT_CODES, after_long_help = LONG_HELP)]
pub(crate) struct RunArgs {
    /// Name of the lock: 1 to 255 bytes without control characters
    ///
    /// The name never refers to a file, even if it looks like a path. So `leasehold run /run/job.lock` and
    /// `flock /run/job.lock` do not exclude each other.
    pub(crate) name: String,

    /// Exit with code 75 instead of waiting if the lock is busy
    #[arg(short, long, visible_alias = "nonblock", aliases = ["nb", "nonblocking"], conflicts_with = "wait")]
    pub(crate) no_wait: bool,

    /// Give up after this time if the lock is still busy or the engine is still unreachable [default: no limit for a busy
    /// lock, and 1 min for an unreachable engine]
    #[arg(short, long, visible_alias = "timeout", value_name = "TIME", value_parser = parse_duration)]
    #[arg(allow_hyphen_values = true)]
    pub(crate) wait: Option<Duration>,

    /// Exit with this code if the lock is busy; if N is 0, no error is printed
    #[arg(short = 'E', long, value_name = "N", default_value_t = crate::exit::BUSY, allow_hyphen_values = true)]
    pub(crate) conflict_exit_code: u8,

    /// Take a write lock, which excludes all other holders [default: on, unless you pass --shared or --permits]
    #[arg(short = 'x', short_alias = 'e', long, overrides_with = "shared", conflicts_with = "permits")]
    exclusive: bool,

    /// Take a read lock, which other readers can hold at the same time
    #[arg(short, long)]
    pub(crate) shared: bool,

    /// Take K of the N permits of a semaphore; `N` alone means 1/N. All users of the name must give the same N
    #[arg(long, value_name = "K/N", value_parser = Permits::parse, conflicts_with = "shared")]
    #[arg(allow_hyphen_values = true)]
    pub(crate) permits: Option<Permits>,

    /// Lock any one free member of this list, such as 0,1,2,3 or 0-3, and pass it to CMD in LEASEHOLD_MEMBER
    ///
    /// The list is called a pool, and has up to 1,024 members, such as the numbers of your GPUs. Each member is an ordinary
    /// lock named NAME/MEMBER, so you can hold that lock to take the member out of service. A caller with --one-of and a
    /// caller with --permits do not exclude each other, even if they use the same NAME.
    #[arg(long, value_name = "LIST", value_parser = Members::parse, conflicts_with_all = ["shared", "permits"])]
    pub(crate) one_of: Option<Members>,

    /// Run CMD under the reservation that has this owner id, instead of taking the lock
    ///
    /// CMD gets the reservation's fencing token. The reservation cannot expire while CMD runs, and goes on afterwards. Runs under
    /// one reservation exclude each other. If the reservation has ended, the exit code is 76. If it is ended meanwhile, CMD is
    /// stopped, and the lock stays taken until then. A run of the same lock inside CMD works under the reservation too.
    #[arg(long, value_name = "ID", value_parser = crate::reservation::parse_owner_id)]
    #[arg(conflicts_with_all = ["shared", "permits", "one_of", "at_least", "payload", "token"])]
    pub(crate) owner_id: Option<String>,

    /// The same for the reservation that has this token
    #[arg(long, value_name = "TOKEN", value_parser = crate::reservation::parse_token)]
    #[arg(conflicts_with_all = ["shared", "permits", "one_of", "at_least", "payload"])]
    pub(crate) token: Option<Token>,

    /// Time to live: how long the lock stays taken after its last renewal if this machine fails [default: 30s, or the TTL
    /// that the configuration file gives for NAME]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) ttl: Option<Duration>,

    /// Grace period: the time between SIGTERM and SIGKILL when CMD must be stopped [default: 5s]
    ///
    /// If the TTL is under 12s, the default is a quarter of the TTL instead. If --at-most is too short for the default
    /// grace period, the default is a quarter of --at-most. With a TTL of 30s, that happens when --at-most is under 7s.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) grace: Option<Duration>,

    /// Minimum hold: keep the lock taken for at least this long, even if CMD exits earlier or is stopped by --at-most
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) at_least: Option<Duration>,

    /// Maximum hold: stop CMD and release the lock after this long
    ///
    /// The limit includes the grace period. With `--at-most 1m` and the default grace period, CMD gets SIGTERM after 54.5s.
    /// That leaves 5s of grace, and a safety margin of 0.5s.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) at_most: Option<Duration>,

    /// Text that `leasehold show` prints for this holder, such as the leader's address; at most 1,024 bytes
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(crate) payload: Option<String>,

    /// Stop all processes that CMD leaves running, including daemons, and exit with CMD's own code
    ///
    /// They get one second to finish, then SIGTERM, and SIGKILL after the grace period. Without this option, a process that has
    /// detached into a session of its own keeps running, and `leasehold` waits for the others if CMD has exited with 0.
    #[arg(long)]
    pub(crate) stop_leftovers: bool,

    /// Release the lock as soon as CMD exits with 0, and let the processes that it leaves keep running
    ///
    /// Use it for a script that starts a server or a cache on purpose. Those processes then run without the lock, and their exit
    /// codes do not count. If CMD fails or is stopped, this option has no effect.
    #[arg(short = 'o', long, conflicts_with_all = ["stop_leftovers", "daemon"])]
    pub(crate) close: bool,

    #[command(flatten)]
    pub(crate) command: CommandArgs,

    #[command(flatten)]
    pub(crate) job: JobArgs,

    #[command(flatten)]
    pub(crate) metrics: crate::metrics::MetricsArgs,

    /// Declare that CMD runs until it is stopped, so that the Prometheus alerts on long holds and long waits ignore it
    ///
    /// This option implies --stop-leftovers. `leasehold` stays in the foreground.
    #[arg(long, help_heading = crate::metrics::HEADING)]
    pub(crate) daemon: bool,
}

impl RunArgs {
    /// See [`CommandArgs::check_name_is_present`].
    pub(crate) fn check_name_is_present(&self, words: &[OsString]) -> Result<(), clap::Error> {
        self.command.check_name_is_present(&self.name, words).map_err(|why| {
            let message = format!("{why}; write `leasehold run NAME -- CMD`\n");
            clap::Error::raw(ErrorKind::MissingRequiredArgument, message)
        })
    }
}

/// Some of the permits of a semaphore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Permits {
    pub(crate) wanted: u32,
    pub(crate) of: u32,
}

impl Permits {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (wanted, of) = text.split_once('/').unwrap_or(("1", text));
        match (wanted.parse::<u32>(), of.parse::<u32>()) {
            (Ok(_), Ok(0)) => Err("a semaphore needs at least 1 permit".into()),
            (Ok(wanted), Ok(of)) if (1..=of).contains(&wanted) => Ok(Self { wanted, of }),
            (Ok(wanted), Ok(of)) => Err(format!("cannot take {wanted} of {of} permits; take 1 to {of}")),
            _ => Err("expected K/N, such as `2/3` for two of three permits, or N for one of N".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Command;
    use crate::args::tests::read;

    /// What a command line means, in a form that can be compared.
    fn meaning(line: &str) -> String {
        let cli = read(&format!("run {line}")).unwrap_or_else(|e| panic!("{line}: {e}"));
        let Command::Run(mut args) = cli.command else { panic!("{line}") };
        (args.command.program, args.command.script, args.exclusive) = (args.command.words(), None, false);
        format!("{args:?} {:?} {} {}", cli.engine, cli.verbose, cli.quiet)
    }

    #[test]
    fn habitual_spellings_mean_the_same_as_the_long_ones() {
        for (habit, long) in [
            ("job echo hi", "job -- echo hi"),
            ("job --ttl 1m --shared echo hi", "--ttl 1m --shared job -- echo hi"),
            ("job echo --ttl x -n -v -q --engine y -h", "job -- echo --ttl x -n -v -q --engine y -h"),
            ("job git log -- file", "job -- git log -- file"),
            ("job sh -c 'a b'", "job -- sh -c 'a b'"),
            ("job -c 'a && b'", "job -- /bin/sh -c 'a && b'"),
            ("--command 'a && b' job", "job -- /bin/sh -c 'a && b'"),
            ("-n job x", "--no-wait job -- x"),
            ("--nonblock job x", "--no-wait job -- x"),
            ("--nonblocking job x", "--no-wait job -- x"),
            ("--nb job x", "--no-wait job -- x"),
            ("-w 10 job x", "--wait 10s job -- x"),
            ("-w0.5 job x", "--wait 500ms job -- x"),
            ("--timeout=10 job x", "--wait 10s job -- x"),
            ("-o job x", "--close job -- x"),
            ("-s job x", "--shared job -- x"),
            ("-x job x", "job -- x"),
            ("-e job x", "job -- x"),
            ("--exclusive job x", "job -- x"),
            ("-s -x job x", "job -- x"),
            ("-x -s job x", "--shared job -- x"),
            ("-xnE 0 job x", "--no-wait --conflict-exit-code 0 job -- x"),
            ("-v job x", "job --verbose -- x"),
            ("--permits 4 job x", "--permits 1/4 job -- x"),
            ("--ttl 45 job x", "--ttl 45s job -- x"),
            ("--ttl 45S job x", "--ttl 45s job -- x"),
            ("--ttl 1h30m job x", "--ttl 90m job -- x"),
            ("--ttl '5 min' job x", "--ttl 5m job -- x"),
            ("--ttl 5min job x", "--ttl 5m job -- x"),
            ("--ttl 1d job x", "--ttl 24h job -- x"),
        ] {
            assert_eq!(meaning(habit), meaning(long), "{habit}");
        }
    }

    #[test]
    fn the_command_is_never_taken_for_the_name() {
        for line in ["run -- rm file", "run -n -- rm -f file", "run -- job -- true"] {
            assert!(read(line).unwrap_err().to_string().contains("name is missing"), "{line}");
        }
    }

    #[test]
    fn permits() {
        assert_eq!(Permits::parse("2/3"), Ok(Permits { wanted: 2, of: 3 }));
        for bad in ["", "0", "0/3", "5/3", "0/0", "-1/3", "a/b", "1/2/3", "1/99999999999"] {
            Permits::parse(bad).unwrap_err();
        }
    }
}
