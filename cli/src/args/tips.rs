//! Tips for words that other tools use. clap suggests by spelling, so it would offer `unlock` for `lock`, and
//! `--at-most` for `--timeout`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::engine::url::{abbreviated, is_engine_url};

const SUBCOMMANDS: &[(&[&str], &str)] = &[
    (
        &["lock", "exec", "acquire", "hold", "with"],
        "to run a command under a lock, use 'leasehold run NAME CMD'",
    ),
    (
        &["status", "info", "get", "inspect"],
        "use 'leasehold show NAME' for one lock, or 'leasehold ls' for all",
    ),
    (&["list", "locks", "ps"], "to list locks, use 'leasehold ls'"),
    (&["revoke", "break", "delete", "rm"], "to revoke a lock, use 'leasehold unlock NAME'"),
    (&["validate", "lint", "config"], "to validate a configuration file, use 'leasehold check FILE'"),
    (&["jobs", "job", "runs", "log"], "to list the runs of jobs, use 'leasehold history [NAME]'"),
    (&["version"], "use 'leasehold --version'"),
];

const OPTIONS: &[(&[&str], &str)] = &[
    (&["--url", "--uri", "--dsn", "--host", "--endpoints", "--backend", "-http-addr"], ENGINE),
    (&["--region"], "to choose this client's region, set LEASEHOLD_REGION"),
];

const RUN_OPTIONS: &[(&[&str], &str)] = &[
    (&["-timeout", "-try", "-t"], "to limit the wait for the lock, use '--wait TIME'"),
    (&["--kill-after", "-k"], "to set the time between SIGTERM and SIGKILL, use '--grace TIME'"),
    (&["-shell", "--shell"], "to run a shell command, use '-c STRING'"),
    (&["--once", "--every"], "to run CMD on one host only, use '--once-per PERIOD' or '--once-for KEY'"),
    (&["-verbose"], "use '--verbose'"),
    (&["-u", "--unlock"], "the lock is released when CMD exits; 'leasehold unlock NAME' revokes it earlier"),
    (&["-F", "--no-fork"], "omit it: leasehold must keep running to renew the lock"),
];

const ENGINE: &str = "to choose the engine, use '--engine URL' or set LEASEHOLD_ENGINE";

/// Replaces clap's suggestion where a better one is known, and hides a URL that the error would quote.
pub(super) fn improve(mut error: clap::Error, words: &[OsString], command: &clap::Command) -> clap::Error {
    let in_run = words.iter().any(|word| word == "run");
    let option = |word: &str| lookup(OPTIONS, word).or_else(|| lookup(RUN_OPTIONS, word).filter(|_| in_run));
    // Go programs write long options with one dash. clap reads them as short flags, and stops at one of their letters.
    let go_style = |letter: &str| {
        let names = words.iter().filter_map(|word| word.to_str()?.split('=').next());
        names.filter(|name| !name.starts_with("--") && name.contains(letter)).find_map(option)
    };
    let context = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidArg,
    };
    let word = error.get(context).map(ToString::to_string).unwrap_or_default();
    let found = match error.kind() {
        ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument if is_engine_url(&word) => {
            Some((abbreviated(&word), ENGINE))
        }
        ErrorKind::InvalidSubcommand => lookup(SUBCOMMANDS, &word),
        ErrorKind::UnknownArgument => {
            if in_run {
                // clap advises writing an unknown option after `--`, where it would become CMD.
                error.remove(ContextKind::Suggested);
            }
            word.strip_prefix('-').and_then(go_style).or_else(|| option(&word))
        }
        // `-shell` would print the help and exit with 0, without running CMD.
        ErrorKind::DisplayHelp => go_style("h").inspect(|_| {
            error = clap::Error::new(ErrorKind::UnknownArgument).with_cmd(command);
        }),
        _ => None,
    };
    if let Some((word, tip)) = found {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(context, ContextValue::String(word));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn lookup(table: &[(&[&str], &'static str)], word: &str) -> Option<(String, &'static str)> {
    table.iter().find(|(words, _)| words.contains(&word)).map(|(_, tip)| (word.to_owned(), *tip))
}

#[cfg(test)]
mod tests {
    use crate::args::tests::read;

    #[test]
    fn a_habitual_word_gets_exactly_one_tip() {
        for (line, tip) in [
            ("lock job true", "leasehold run"),
            ("exec job true", "leasehold run"),
            ("status job", "leasehold show"),
            ("list", "leasehold ls"),
            ("revoke job", "leasehold unlock"),
            ("run -timeout=10s job true", "--wait"),
            ("run -shell=false job true", "-c STRING"),
            ("run job --kill-after 5s true", "--grace"),
            ("run -F job true", "omit it"),
            ("run --shred job true", "--shared"),
            ("--url redis://h ls", "--engine URL"),
            ("ls --region eu", "LEASEHOLD_REGION"),
            ("validate file", "leasehold check"),
            ("redis://:sesame@h ls", "--engine URL"),
            ("show job redis://:sesame@h", "--engine URL"),
        ] {
            let error = read(line).unwrap_err().to_string();
            let tips: Vec<_> = error.lines().filter(|line| line.contains("tip:")).collect();
            assert!(matches!(tips[..], [only] if only.contains(tip)), "{line}: {error}");
            assert!(!error.contains("sesame"), "{line}: {error}");
        }
    }
}
