//! `leasehold history --forget-older-than`: removes the records of old jobs, and the old keys of the others.

use std::cell::OnceCell;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use leasehold::job::OldJob;
use leasehold::{Client, ErrorKind, Name};

use super::{HistoryArgs, failure, timestamp};
use crate::duration::parse_long_duration;
use crate::engine::{Source, connect, describe};
use crate::exit::{Failure, UNAVAILABLE, USAGE};
use crate::output::{error, field, json, line, note, printable, span};

/// How many jobs are removed at a time.
const AT_ONCE: usize = 8;

/// Parses the value of `--forget-older-than`. It needs a unit, because a number that was meant as days would remove nearly everything.
pub(super) fn parse_age(text: &str) -> Result<Duration, String> {
    let (age, text) = (parse_long_duration(text)?, text.trim());
    if text.ends_with(char::is_alphabetic) {
        return Ok(age);
    }
    Err(format!("the age needs a unit; write `{text}d` for days, or `{text}s` for seconds"))
}

#[derive(serde::Serialize)]
struct Report<'a> {
    name: &'a Name,
    last_run: String,
    forgotten: bool,
}

impl<'a> Report<'a> {
    fn new(job: &'a OldJob, forgotten: bool) -> Self {
        Self { name: &job.name, last_run: timestamp(job.last_run), forgotten }
    }
}

/// Lists the old jobs under `prefix`, and removes their records if the arguments have `--yes`.
pub(super) async fn forget(
    source: &Source,
    prefix: &str,
    age: Duration,
    args: &HistoryArgs,
) -> Result<u8, Failure> {
    if prefix.is_empty() {
        let message = "`--forget-older-than` needs a prefix that is not empty, such as `--prefix order/`";
        return Err(Failure::new(USAGE, message));
    }
    let client = connect(source).await?;
    let (mut jobs, mut in_use, mut code) = (Vec::new(), Vec::new(), 0);
    for job in client.old_jobs(&Name::new(prefix)?, age).await.map_err(failure)? {
        match job {
            Ok(job) if job.is_in_use => in_use.push(job),
            Ok(job) => jobs.push(job),
            Err(unreadable) => {
                error(failure(unreadable).message);
                code = UNAVAILABLE;
            }
        }
    }
    let print = |job: &OldJob| if args.json { Ok(()) } else { line(field(job.name.as_str())).map(drop) };
    let (reports, failed) = if args.yes {
        remove(&client, &jobs, print).await
    } else {
        jobs.iter().try_for_each(print)?;
        (jobs.iter().map(|job| Report::new(job, false)).collect(), None)
    };
    if args.json {
        json(&reports)?;
    }
    let scope = format!("under `{}` whose last run was at least {} ago", printable(prefix), span(age));
    let removed = reports.iter().filter(|report| report.forgotten).count();
    if jobs.is_empty() {
        let engine = describe(source, client.info());
        note(format_args!("{engine} has no job {scope}, and whose period or scheduled time has passed"));
    } else if args.yes {
        let again = if removed > 0 { "; those jobs and their keys can run again" } else { "" };
        note(format_args!("removed the records of {} {scope}{again}", count(removed)));
        if reports.len() > removed {
            let kept = count(reports.len() - removed);
            note(format_args!(
                "kept {kept} whose lock was busy, or whose record had changed since the listing"
            ));
        }
    } else {
        note(format_args!(
            "would remove the records of {} {scope}; those jobs and their keys could then run again. Add `--yes` to remove them",
            count(jobs.len())
        ));
    }
    failed.map_or(Ok(()), Err)?;
    for job in &in_use {
        let (name, age) = (printable(job.name.as_str()), span(age));
        let keys = match client.old_keys(job, args.yes).await {
            Ok(0) => continue,
            Ok(1) => format!("1 key of `{name}` that ran at least {age} ago"),
            Ok(keys) => format!("{keys} keys of `{name}` that ran at least {age} ago"),
            Err(cause) if cause.kind() == ErrorKind::Corrupt => {
                error(failure(cause).message);
                code = UNAVAILABLE;
                continue;
            }
            Err(cause) => return Err(failure(cause)),
        };
        if args.yes {
            note(format_args!("removed {keys}; that work can run again"));
        } else {
            note(format_args!("would remove {keys}; that work could then run again. Add `--yes` to do so"));
        }
    }
    Ok(code)
}

/// Removes the jobs' records, and prints each job that it has removed. After a failure, it starts no further removal, but waits
/// for those in flight, so that their results are reported.
async fn remove<'a>(
    client: &Client,
    jobs: &'a [OldJob],
    print: impl Fn(&OldJob) -> Result<(), Failure>,
) -> (Vec<Report<'a>>, Option<Failure>) {
    let failed = OnceCell::new();
    let remove_one = async |job: &'a OldJob| {
        let result = client.forget_old_job(job).await.map_err(failure);
        let report = result.as_ref().ok().map(|forgotten| Report::new(job, *forgotten));
        if let Err(failure) = result.and_then(|forgotten| if forgotten { print(job) } else { Ok(()) }) {
            failed.get_or_init(|| failure);
        }
        report
    };
    let removals = jobs.iter().take_while(|_| failed.get().is_none()).map(&remove_one);
    let reports: Vec<_> = stream::iter(removals).buffered(AT_ONCE).collect().await;
    (reports.into_iter().flatten().collect(), failed.into_inner())
}

fn count(jobs: usize) -> String {
    if jobs == 1 { "1 job".to_owned() } else { format!("{jobs} jobs") }
}
