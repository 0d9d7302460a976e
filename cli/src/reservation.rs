//! `leasehold extend` and `release`, and what they share with `reserve` and `run --token`.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use leasehold::url::parse_duration;
use leasehold::{Client, ErrorKind, Name, Token};

use crate::engine::{Source, connect_for, runtime};
use crate::exit::{End, Failure, LOST, USAGE};
use crate::history::{now, timestamp};
use crate::members::look_pool;
use crate::output::{json_line, note};

pub(crate) const WHAT: &str = "a reservation";
pub(crate) const EXIT_CODES: &str = include_str!("help/reservation_codes.txt");

// These are not doc comments, because clap would use one as the description of the subcommand.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Length {
    /// Keep the lock reserved for this long, such as 30m
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    span: Option<Duration>,

    /// Keep the lock reserved until this time in the host's zone, such as '2027-03-01 09:00', or 17:00 on the current date
    #[arg(long, value_name = "WHEN", value_parser = parse_time)]
    until: Option<SystemTime>,
}

impl Length {
    pub(crate) const fn has_fixed_end(&self) -> bool {
        self.until.is_some()
    }

    pub(crate) fn end(&self) -> SystemTime {
        self.until.unwrap_or_else(|| now() + self.span.unwrap_or_default())
    }

    /// How long a reservation must last from now.
    pub(crate) fn left(&self) -> Result<Duration, Failure> {
        let Some(until) = self.until else { return Ok(self.span.unwrap_or_default()) };
        until.duration_since(now()).map_err(|_| {
            let until = timestamp(until.max(SystemTime::UNIX_EPOCH));
            Failure::new(
                USAGE,
                format!("the time of `--until`, {until}, has passed; give a later time, or add a date"),
            )
        })
    }
}

fn parse_time(text: &str) -> Result<SystemTime, &'static str> {
    let local = || -> Result<Timestamp, jiff::Error> {
        let zone = TimeZone::system();
        let today = zone.to_datetime(Timestamp::try_from(now())?).date();
        let time = Time::strptime("%H:%M", text).or_else(|_| Time::strptime("%H:%M:%S", text));
        zone.to_timestamp(time.map(|time| today.to_datetime(time)).or_else(|_| text.parse::<DateTime>())?)
    };
    let time = text.parse::<Timestamp>().or_else(|_| local());
    time.and_then(SystemTime::try_from)
        .map_err(|_| "expected a time such as 17:00, '2027-03-01 09:00' or 2027-03-01T08:00:00Z")
}

pub(crate) fn parse_token(text: &str) -> Result<Token, &'static str> {
    match text.trim() {
        "" => Err(
            "the token is empty; check that `leasehold reserve` has succeeded, and that its output reaches this step",
        ),
        text => text
            .parse()
            .map_err(|_| "expected the number that `leasehold reserve` has printed, without a pool's member"),
    }
}

/// A reservation in JSON.
#[derive(serde::Serialize)]
pub(crate) struct Reserved<'a> {
    pub(crate) name: &'a Name,
    pub(crate) token: Token,
    pub(crate) until: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) member: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) payload: Option<&'a str>,
}

impl<'a> Reserved<'a> {
    pub(crate) fn new(name: &'a Name, token: Token, until: SystemTime) -> Self {
        Self { name, token, until: timestamp(until), member: None, owner: None, payload: None }
    }
}

/// Make a reservation last longer
///
/// The time of --for counts from now. A reservation is never shortened, and one that has ended is never revived.
#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct ExtendArgs {
    /// Name of the lock; NAME/MEMBER for a member of a pool
    pub(crate) name: String,

    /// The token that `leasehold reserve` has printed
    #[arg(long, value_name = "TOKEN", value_parser = parse_token)]
    token: Token,

    #[command(flatten)]
    length: Length,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// End a reservation
///
/// If a command runs under it, that command is stopped first, and the lock stays taken until then.
#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct ReleaseArgs {
    /// Name of the lock; NAME/MEMBER for a member of a pool
    pub(crate) name: String,

    /// The token that `leasehold reserve` has printed
    #[arg(long, value_name = "TOKEN", value_parser = parse_token)]
    token: Token,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn extend(source: &Source, args: &ExtendArgs) -> Result<End, Failure> {
    source.require_named(WHAT)?;
    let (name, left) = (Name::new(&args.name)?, args.length.left()?);
    let left = runtime()?.block_on(async {
        let (client, _) = connect_for(source, &name).await?;
        match client.mutex(name.as_str())?.extend_reservation(args.token, left).await {
            Err(error) if error.kind() == ErrorKind::Lost => {
                Err(missing(&client, &name, args.token, error.into()).await)
            }
            left => Ok(left?),
        }
    })?;
    let reserved = Reserved::new(&name, args.token, now() + left);
    note(format_args!("`{name}` is reserved until {}", reserved.until));
    finish(&reserved, args.json)
}

pub(crate) fn release(source: &Source, args: &ReleaseArgs) -> Result<End, Failure> {
    source.require_named(WHAT)?;
    let (name, token) = (Name::new(&args.name)?, args.token);
    runtime()?.block_on(async {
        let (client, _) = connect_for(source, &name).await?;
        if client.mutex(name.as_str())?.end_reservation(token).await? {
            return Ok(());
        }
        let message = format!(
            "`{name}` has no reservation with the token {token}, so that has expired or was ended, and others may have had the \
             lock since; reserve it for longer, or extend it in time"
        );
        Err(missing(&client, &name, token, Failure::new(LOST, message)).await)
    })?;
    finish(&Reserved::new(&name, token, now()), args.json)
}

fn finish(reserved: &Reserved<'_>, json: bool) -> Result<End, Failure> {
    if json {
        json_line(reserved).map(drop)?;
    }
    Ok(End::Code(0))
}

/// Returns `ended`, unless `name` is a pool, and one of its members has the token.
pub(crate) async fn missing(client: &Client, name: &Name, token: Token, ended: Failure) -> Failure {
    let mut members = look_pool(client, name, &Ok(None::<()>)).await.members.into_iter();
    match members.find(|member| member.holders.iter().any(|claim| claim.token == Some(token))) {
        Some(member) => Failure::new(
            USAGE,
            format!("this token belongs to `{}`; give that name instead of `{name}`", member.name),
        ),
        None => ended,
    }
}
