//! `leasehold history`: the recorded runs of jobs.

mod old;
mod report;

use std::time::{Duration, SystemTime};

use leasehold::clock::BootClock;
use leasehold::job::{History, Run};
use leasehold::{Client, Clock, Error, ListingHandle, Name, Query};

use crate::duration::parse_long_duration;
use crate::engine::{Source, connect, connect_for, describe, runtime};
use crate::exit::{End, Failure, OVERDUE, UNAVAILABLE};
use crate::output::{data, error, json, note, printable, span};
use report::{JobReport, print_table};

/// How many records one request lists.
const PAGE_SIZE: usize = 200;
/// The last second that RFC 3339 can express, at the end of the year 9999.
const TIMESTAMP_MAX: Duration = Duration::from_secs(253_402_300_799);

/// Print the recorded runs of a job, or the last run of each job
///
/// `leasehold run` records a run if you pass --schedule, --once-per, --once-for or --record. The runs under one lock name
/// form a job. A job's record keeps its last 20 runs, its last success, and the last run for each of its last 50 keys of
/// --once-for.
///
/// The newest run is printed first. Times are in UTC, by the clock of the host that ran the job. For a job with --schedule,
/// a second table shows when the job is next due, and which scheduled times it has missed.
#[derive(Debug, clap::Args)]
#[command(after_help = include_str!("../help/history.txt"))]
pub(crate) struct HistoryArgs {
    /// Name of the job [default: all jobs]
    pub(crate) name: Option<String>,

    /// List only the jobs whose names start with this text
    ///
    /// `leasehold history shop/` also lists by prefix, because its NAME ends in `/`, unless a job has exactly that name.
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["name", "forget"])]
    prefix: Option<String>,

    /// Exit with code 1 if any listed job has not finished a successful run within this time, such as 25h or 1w
    ///
    /// The exit code is also 1 if the job NAME has no record, or if there is no job at all.
    #[arg(long, value_name = "TIME", value_parser = parse_long_duration, allow_hyphen_values = true)]
    max_age: Option<Duration>,

    /// Remove the record of the job NAME, even if it is damaged, so that the next call runs the job again
    #[arg(long, requires = "name", conflicts_with = "max_age")]
    forget: bool,

    /// List the jobs under --prefix that have not run for this long, such as 30d; with --yes, remove their records
    ///
    /// Once its record is removed, a job can run again for a key of --once-for that it has already done. An old job keeps
    /// its record in three cases: its period has not passed or its next scheduled time has not come, its lock is busy, or
    /// its record changes while this command runs.
    ///
    /// A job under --prefix that still runs loses only the keys of --once-for that are this old. TIME needs a unit.
    #[arg(long, value_name = "TIME", value_parser = old::parse_age, allow_hyphen_values = true)]
    #[arg(requires = "prefix", conflicts_with_all = ["name", "forget", "max_age"])]
    forget_older_than: Option<Duration>,

    /// Remove the records that --forget-older-than lists
    #[arg(long, requires = "forget_older_than", conflicts_with_all = ["name", "forget", "max_age"])]
    yes: bool,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Prints or removes the records of jobs.
pub(crate) fn history(source: &Source, args: &HistoryArgs) -> Result<End, Failure> {
    let name = args.name.as_deref().map(Name::new).transpose()?;
    let prefix = args.prefix.as_deref().unwrap_or_default();
    if !prefix.is_empty() {
        Name::new(prefix)?;
    }
    let runtime = runtime()?;
    let code = runtime.block_on(async {
        if let Some(age) = args.forget_older_than {
            return old::forget(source, prefix, age, args).await;
        }
        let Some(name) = name else { return all_jobs(source, prefix, args).await };
        if name.as_str().ends_with('/') && !args.forget && !is_job(source, &name).await? {
            return all_jobs(source, name.as_str(), args).await;
        }
        let (client, _) = connect_for(source, &name).await?;
        let engine = describe(source, client.info());
        if args.forget {
            forget(&client, &name, &engine, args).await
        } else {
            one_job(&client, name, &engine, args).await
        }
    });
    // A DNS lookup may still be running, and cannot be cancelled.
    runtime.shutdown_background();
    code.map(End::Code)
}

/// Whether `name` is a job. This uses a listing, because `name` may be only a prefix, which may have no route.
async fn is_job(source: &Source, name: &Name) -> Result<bool, Failure> {
    let page = connect(source).await?.jobs(Query::exactly(name), None).await.map_err(failure)?;
    Ok(page.jobs.iter().any(|(listed, _)| listed == name))
}

async fn forget(client: &Client, name: &Name, engine: &str, args: &HistoryArgs) -> Result<u8, Failure> {
    let existed = client.job(name.as_str())?.forget().await.map_err(failure)?;
    let shown = printable(name.as_str());
    if args.json {
        json(&serde_json::json!({ "name": name, "forgotten": existed }))?;
    } else if existed {
        data(format_args!("removed the record of `{shown}`; its next caller runs it"))?;
    } else {
        note(format_args!("`{shown}` has no record on {engine}"));
    }
    Ok(0)
}

async fn one_job(client: &Client, name: Name, engine: &str, args: &HistoryArgs) -> Result<u8, Failure> {
    let history = client.job(name.as_str())?.history().await.map_err(failure)?;
    let job = report(client, name, history, args).await?;
    if args.json {
        json(&job)?;
    } else if job.runs.is_empty() {
        note(format_args!("`{}` has no recorded runs on {engine}", printable(job.name.as_str())));
    } else {
        print_table(std::slice::from_ref(&job))?;
    }
    Ok(check_age(&[job], args))
}

async fn all_jobs(source: &Source, prefix: &str, args: &HistoryArgs) -> Result<u8, Failure> {
    let client = connect(source).await?;
    let (mut jobs, mut problems) = (Vec::new(), Vec::new());
    let mut query = Query { prefix: prefix.to_owned(), after: None, limit: PAGE_SIZE };
    let handle = ListingHandle::new();
    loop {
        let page = client.jobs(query.clone(), Some(&handle)).await.map_err(failure)?;
        for (name, history) in page.jobs {
            match async { report(&client, name, history.map_err(failure)?, args).await }.await {
                Ok(mut job) => {
                    job.runs.truncate(1);
                    jobs.push(job);
                }
                Err(failure) => problems.push(failure.message),
            }
        }
        query.after = page.next;
        if query.after.is_none() {
            break;
        }
    }
    if args.json {
        json(&jobs)?;
    } else if !jobs.is_empty() {
        print_table(&jobs)?;
    }
    if jobs.is_empty() && problems.is_empty() {
        let under = if prefix.is_empty() { String::new() } else { format!(" under `{}`", printable(prefix)) };
        let message = format!("no job{under} has recorded runs on {}", describe(source, client.info()));
        // A monitor that looks at the wrong engine must not report that all is well.
        if args.max_age.is_some() {
            return Err(Failure::new(OVERDUE, message));
        }
        note(message);
    }
    let code = check_age(&jobs, args);
    problems.iter().for_each(error);
    Ok(if problems.is_empty() { code } else { UNAVAILABLE })
}

/// Builds the report of one job. If its last run has no recorded end, asks the engine whether that run is still running.
async fn report(
    client: &Client,
    name: Name,
    mut history: History,
    args: &HistoryArgs,
) -> Result<JobReport, Failure> {
    let (job, mut is_running) = (client.job(name.as_str())?, false);
    if let Some(last) = history.runs().last().filter(|run| run.end().is_none()).cloned() {
        is_running = job.is_running(&last).await.map_err(failure)?;
        if !is_running {
            // The run may have ended since the record was read.
            let again = job.history().await.map_err(failure)?;
            if again.runs().last().map(Run::token) == Some(last.token()) {
                history = again;
            }
        }
    }
    Ok(JobReport::new(name, &history, is_running, args.max_age))
}

/// Names the jobs that are overdue, and returns the exit code.
fn check_age(jobs: &[JobReport], args: &HistoryArgs) -> u8 {
    let mut code = 0;
    for job in jobs.iter().filter(|job| job.overdue == Some(true)) {
        let (name, limit) = (printable(job.name.as_str()), span(args.max_age.unwrap_or_default()));
        let last = match &job.last_success {
            Some(run) => format!("its last success started at {}", run.started),
            None => "it has no recorded success".into(),
        };
        error(format_args!("`{name}` has not succeeded in the last {limit}; {last}"));
        code = OVERDUE;
    }
    code
}

/// Converts an error into a failure and escapes its control characters, because the message may quote a job record that another
/// client has written.
pub(crate) fn failure(error: Error) -> Failure {
    let failure = Failure::from(error);
    Failure { message: failure.message.lines().map(printable).collect::<Vec<_>>().join("\n"), ..failure }
}

/// The time on this host's wall clock.
pub(crate) fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(BootClock.wall_micros())
}

/// The time in UTC, as RFC 3339 writes it.
pub(crate) fn timestamp(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time.min(SystemTime::UNIX_EPOCH + TIMESTAMP_MAX)).to_string()
}
