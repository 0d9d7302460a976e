//! `leasehold extend` and `release`, and what they share with `reserve` and with a `run` under a reservation.

use std::time::{Duration, SystemTime};

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use leasehold::url::parse_duration;
use leasehold::{Client, Mutex, Name, Token};
use leasehold_core::FoundReservation;

use crate::duration::parse_long_duration;
use crate::engine::{Source, runtime};
use crate::exit::{End, Failure, LOST, USAGE};
use crate::history::{now, timestamp};
use crate::members::look_pool;
use crate::outage::reach;
use crate::output::{json_line, note};
use crate::run::{REACH, worker_above};

pub(crate) const WHAT: &str = "a reservation";
pub(crate) const EXIT_CODES: &str = include_str!("help/reservation_codes.txt");

// These are not doc comments, because clap would use one as the description of the subcommand.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Length {
    /// Keep the lock reserved for this long, such as 30m or 2w
    #[arg(long = "for", value_name = "TIME", value_parser = parse_span, allow_hyphen_values = true)]
    span: Option<Duration>,

    /// Keep the lock reserved until this time, such as '2027-03-01 09:00' or 17:00
    ///
    /// A time without a date means the same day. It is in the host's zone unless you name one, as in '17:00[Europe/Berlin]'.
    #[arg(long, value_name = "WHEN", value_parser = parse_time)]
    until: Option<SystemTime>,
}

impl Length {
    pub(crate) const fn fixed_end(&self) -> Option<SystemTime> {
        self.until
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

fn parse_span(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text).or_else(|_| parse_long_duration(text))
}

fn parse_time(text: &str) -> Result<SystemTime, String> {
    let parse = |time: &str, zone: TimeZone| -> Result<Timestamp, jiff::Error> {
        let today = zone.to_datetime(Timestamp::try_from(now())?).date();
        let clock = Time::strptime("%H:%M", time).or_else(|_| Time::strptime("%H:%M:%S", time));
        zone.to_timestamp(clock.map(|clock| today.to_datetime(clock)).or_else(|_| time.parse::<DateTime>())?)
    };
    let time =
        match (text.parse::<ZonedDateTime>(), text.strip_suffix(']').and_then(|text| text.split_once('['))) {
            (Ok(time), _) => Ok(time.timestamp()),
            (Err(error), Some((time, name))) => {
                let unknown = |_| format!("the zone `{name}` is unknown; use a name such as Europe/Berlin");
                let zone = TimeZone::get(name).map_err(unknown)?;
                // An offset that the zone does not have at that time is refused.
                if time.parse::<Timestamp>().is_ok() { Err(error) } else { parse(time.trim_end(), zone) }
            }
            (Err(_), None) => text.parse().or_else(|_| parse(text, TimeZone::system())),
        };
    let expected = "expected a time such as 17:00, '2027-03-01 09:00', '2027-03-01 09:00[Europe/Berlin]' or 2027-03-01T08:00:00Z";
    time.and_then(SystemTime::try_from).map_err(|_| expected.into())
}

/// What names a reservation.
#[derive(Clone, Debug)]
pub(crate) enum Key {
    Token(Token),
    OwnerId(String),
}

impl Key {
    pub(crate) fn of(token: Option<Token>, owner_id: Option<String>) -> Option<Self> {
        token.map(Self::Token).or(owner_id.map(Self::OwnerId))
    }
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct KeyArgs {
    /// The id that was given to `leasehold reserve`
    #[arg(long, value_name = "ID", value_parser = parse_owner_id)]
    owner_id: Option<String>,

    /// The token that `leasehold reserve` has printed
    #[arg(long, value_name = "TOKEN", value_parser = parse_token)]
    token: Option<Token>,
}

pub(crate) fn parse_owner_id(text: &str) -> Result<String, &'static str> {
    let empty = "the id is empty; check that the variable it comes from is set";
    if text.trim().is_empty() { Err(empty) } else { Ok(text.to_owned()) }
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

    pub(crate) fn tell_end(&self) {
        note(format_args!("`{}` is reserved until {}", self.name, self.until));
    }
}

/// Make a reservation last longer
///
/// The time of --for counts from now. A reservation is never shortened, and one that has ended is never revived.
#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct ExtendArgs {
    /// Name of the lock or the pool; with --token, NAME/MEMBER for a member of a pool
    pub(crate) name: String,

    #[command(flatten)]
    key: KeyArgs,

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
    /// Name of the lock or the pool; with --token, NAME/MEMBER for a member of a pool
    pub(crate) name: String,

    #[command(flatten)]
    key: KeyArgs,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn extend(source: &Source, args: &ExtendArgs) -> Result<End, Failure> {
    args.length.left()?;
    let extended = with_reservation(source, &args.name, &args.key, async |found| {
        Ok(found.extend(args.length.left()?).await?)
    })?;
    let reserved = Reserved::new(&extended.name, extended.token, extended.until);
    reserved.tell_end();
    finish(&reserved, args.json)
}

pub(crate) fn release(source: &Source, args: &ReleaseArgs) -> Result<End, Failure> {
    let (name, token) = with_reservation(source, &args.name, &args.key, async |found| {
        if let Some(outer) = worker_above(found).await? {
            let message = format!(
                "this runs inside a command under the reservation of `{}` (leasehold's process {}), and would stop that command; \
                 release the reservation after it",
                found.name(),
                outer.pid
            );
            return Err(Failure::new(USAGE, message));
        }
        found.end().await?;
        Ok((found.name().clone(), found.token()))
    })?;
    finish(&Reserved::new(&name, token, now()), args.json)
}

/// Connects, finds the reservation, and calls `action`.
fn with_reservation<T>(
    source: &Source,
    name: &str,
    key: &KeyArgs,
    action: impl AsyncFnOnce(&FoundReservation) -> Result<T, Failure>,
) -> Result<T, Failure> {
    source.require_named(WHAT)?;
    let (name, key) = (Name::new(name)?, Key::of(key.token, key.owner_id.clone()));
    runtime()?.block_on(async {
        let (client, ..) = reach(source, &name, REACH).await?;
        action(&find(&client, &client.mutex(name.as_str())?, &key.expect("clap requires one")).await?).await
    })
}

fn finish(reserved: &Reserved<'_>, json: bool) -> Result<End, Failure> {
    if json {
        json_line(reserved).map(drop)?;
    }
    Ok(End::Code(0))
}

/// Finds a reservation of `mutex`. An owner id also finds the member that it has reserved, if the name is a pool's.
pub(crate) async fn find(client: &Client, mutex: &Mutex, key: &Key) -> Result<FoundReservation, Failure> {
    let name = mutex.name();
    let what = match key {
        Key::OwnerId(id) => {
            let reservation = mutex.reservation(id)?;
            let found = match reservation.find().await? {
                // A caller that may not list the engine cannot have reserved a member with an id.
                None => reservation
                    .find_member()
                    .await
                    .or_else(|e| if e.is_transient() { Err(e) } else { Ok(None) })?,
                found => found,
            };
            if let Some(found) = found {
                return Ok(found);
            }
            format!("owner id `{id}`")
        }
        Key::Token(token) => {
            if let Some(found) = mutex.find_reservation(*token).await? {
                return Ok(found);
            }
            let mut members = look_pool(client, name, &Ok(None::<()>)).await.members.into_iter();
            if let Some(member) =
                members.find(|view| view.holders.iter().any(|claim| claim.token == Some(*token)))
            {
                let message =
                    format!("this token belongs to `{}`; give that name instead of `{name}`", member.name);
                return Err(Failure::new(USAGE, message));
            }
            format!("token {token}")
        }
    };
    let message = format!(
        "`{name}` has no reservation with the {what}, so that has expired or was ended, and others may have had the lock since; \
         reserve it for longer, or extend it in time"
    );
    Err(Failure::new(LOST, message))
}
