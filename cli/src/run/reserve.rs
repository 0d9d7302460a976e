//! `leasehold reserve`: waits for a lock as `run` does, and leaves it reserved.

use std::ops::ControlFlow::{Break, Continue};
use std::time::{Duration, SystemTime};

use leasehold::{CAPACITY_MAX, Name, Reservation};
use leasehold_core::UndeliveredReservation;

use super::args::Permits;
use super::command::CommandArgs;
use super::plan::{Mode, Plan};
use super::pool::{self, Members};
use super::session::Session;
use super::timing::Times;
use super::{hold, nested, refused};
use crate::engine::Source;
use crate::exit::{BUSY, CANNOT_CREATE, End, Failure, USAGE};
use crate::output::{json_line, line, span};
use crate::reservation::{EXIT_CODES, Length, Reserved, WHAT, parse_owner_id};
use crate::signals::Either;

/// With `--until`, the first reservation lasts this long. It is then extended, because only then is the length of the wait known.
const FIRST_SPAN: Duration = Duration::from_secs(30);

/// Reserve a lock beyond the end of this process, and print its token
///
/// Waits for the lock as `run` does. The lock then stays taken until the reservation's end, or until `leasehold release`. Pass
/// the same --owner-id, or else the token, to `run`, `extend` and `release`, on any host. For a pool, the member is printed before the token.
#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct ReserveArgs {
    /// Name of the lock
    pub(crate) name: String,

    #[command(flatten)]
    length: Length,

    /// An id of your choice that the reservation belongs to, such as that of a CI job; reserving again with it extends the reservation
    #[arg(long, value_name = "ID", value_parser = parse_owner_id)]
    owner_id: Option<String>,

    /// Exit with code 75 instead of waiting if the lock is busy
    #[arg(short, long, conflicts_with = "wait")]
    no_wait: bool,

    /// Give up after this time if the lock is still busy or the engine is still unreachable [default: no limit for a busy
    /// lock, and 1 min for an unreachable engine]
    #[arg(short, long, value_name = "TIME", value_parser = leasehold::url::parse_duration, allow_hyphen_values = true)]
    wait: Option<Duration>,

    /// Reserve K of the N permits of a semaphore; `N` alone means 1/N
    #[arg(long, value_name = "K/N", value_parser = Permits::parse, allow_hyphen_values = true)]
    permits: Option<Permits>,

    /// Reserve any one free member of this list, such as 0-3; the reserved lock is then named NAME/MEMBER
    #[arg(long, value_name = "LIST", value_parser = Members::parse, conflicts_with = "permits")]
    one_of: Option<Members>,

    /// Who has the reservation, for listings and for those who wait [default: HOST:PID]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    owner: Option<String>,

    /// Why the lock is reserved, for listings and for those who wait
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    payload: Option<String>,

    /// Declare that the token is sent to a storage that rejects outdated tokens, as a route with `fencing = "required"` demands
    #[arg(long)]
    fenced: bool,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Makes the reservation, and keeps it only if its token could be printed.
pub(crate) fn reserve(mut engine: Source, args: &ReserveArgs) -> Result<End, Failure> {
    engine.require_named(WHAT)?;
    engine.owner.clone_from(&args.owner);
    let left = args.length.left()?;
    let members = args.one_of.clone().map(|list| list.names(&args.name)).transpose()?.unwrap_or_default();
    let routed = members.first().map_or(&*args.name, Name::as_str);
    let plan = Plan::new(engine, routed, Times::default(), &CommandArgs::default())?;
    let mut plan = Plan {
        name: Name::new(&args.name)?,
        members,
        mode: args.permits.map_or(Mode::Exclusive, Mode::Permits),
        fenced: args.fenced,
        payload: args.payload.clone(),
        ..plan.waiting(args.no_wait, args.wait)
    };
    if args.length.fixed_end().is_some() {
        plan.wait = plan.wait.min(left);
    }
    Session::with(plan, async |session| {
        let busy = async |busy| Ok(refused::busy(session, busy).await);
        let reserved = async {
            if session.info.at_least && left > session.info.reservation_max {
                let (left, longest) = (span(left), span(session.info.reservation_max));
                return Err(Failure::new(
                    USAGE,
                    format!("cannot reserve a lock for {left}; use at most {longest}"),
                ));
            }
            let first = if args.length.fixed_end().is_some() { left.min(FIRST_SPAN) } else { left };
            let lock = Lock::of(session, args.owner_id.as_deref())?;
            let reserved = match lock.repeat_inside(session, first).await? {
                Some(repeated) => Continue(repeated),
                None => hold::request(session, lock.reserve(first, session.wait), busy).await?,
            };
            Ok(match reserved {
                Continue(reservation) => {
                    Continue((reach_end(session, args, &reservation).await?, reservation))
                }
                Break(end) => Break(end),
            })
        };
        match session.or_signal(reserved).await? {
            Either::Done(reserved) => match reserved? {
                Continue((until, reservation)) => deliver(session, args, reservation, until),
                Break(end) => Ok(end),
            },
            Either::Interrupted(signal) => Ok(End::Signal(signal)),
        }
    })
}

/// What is reserved.
enum Lock {
    Owned(Reservation),
    Member(leasehold::Pool),
    Permits(leasehold::Semaphore, u32),
}

impl Lock {
    fn of(Session { client, info, plan, .. }: &Session, owner_id: Option<&str>) -> leasehold::Result<Self> {
        let name = plan.name.as_str();
        if !plan.members.is_empty() {
            let members = plan.members.iter().filter_map(|lock| pool::member(&plan.name, lock));
            let pool = hold::on_terms!(client.pool(name, members)?, plan);
            let Some(id) = owner_id else { return Ok(Self::Member(pool)) };
            return pool.reservation(id).map(Self::Owned);
        }
        let Permits { wanted, of } = match plan.mode {
            Mode::Permits(permits) => permits,
            // This is a write lock, as that of `run` is, so that runs with `--shared` can wait for it.
            _ if info.shared => Permits { wanted: CAPACITY_MAX, of: CAPACITY_MAX },
            _ => Permits { wanted: 1, of: 1 },
        };
        let semaphore = hold::on_terms!(client.semaphore(name, of)?, plan);
        let Some(id) = owner_id else { return Ok(Self::Permits(semaphore, wanted)) };
        Ok(Self::Owned(semaphore.reservation(id)?.permits(wanted)))
    }

    async fn reserve(
        &self,
        span: Duration,
        wait: Duration,
    ) -> leasehold::Result<Option<UndeliveredReservation>> {
        match self {
            Self::Owned(reservation) => reservation.reserve_undelivered(span, wait).await,
            Self::Member(pool) => pool.reserve_undelivered(span, wait).await,
            Self::Permits(semaphore, wanted) => semaphore.reserve_undelivered(*wanted, span, wait).await,
        }
    }

    /// Repeats the call if it comes from a command under the id's own reservation, where any other call would wait for itself.
    async fn repeat_inside(
        &self,
        session: &Session,
        span: Duration,
    ) -> leasehold::Result<Option<UndeliveredReservation>> {
        let is_inside = nested::nearest_of(session.plan.locks()).is_some();
        match self {
            Self::Owned(_) if is_inside => self.reserve(span, Duration::ZERO).await,
            _ => Ok(None),
        }
    }
}

/// Extends the reservation to the time of `--until`, if there is one. Returns its end.
async fn reach_end(
    session: &Session,
    args: &ReserveArgs,
    reservation: &UndeliveredReservation,
) -> Result<SystemTime, Failure> {
    let reserved = reservation.reserved();
    let Some(end) = args.length.fixed_end() else { return Ok(reserved.until) };
    let left = args.length.left().map_err(|failure| Failure { code: BUSY, ..failure })?;
    // A listing counts from before its read, and would otherwise show 16:59:59 for 17:00.
    let left = (left + Duration::from_millis(500)).min(session.info.reservation_max);
    session.client.mutex(reserved.name.as_str())?.extend_reservation(reserved.token, left).await?;
    // A repeat does not shorten a reservation.
    Ok(if reserved.until > end + FIRST_SPAN { reserved.until } else { end })
}

fn deliver(
    session: &Session,
    args: &ReserveArgs,
    reservation: UndeliveredReservation,
    until: SystemTime,
) -> Result<End, Failure> {
    let leasehold::Reserved { name, token, member, .. } = reservation.reserved().clone();
    let (member, owner, payload) = (member.as_deref(), Some(session.client.owner()), args.payload.as_deref());
    let reserved = Reserved { member, owner, payload, ..Reserved::new(&name, token, until) };
    let printed = if args.json {
        json_line(&reserved)
    } else {
        line(member.map_or_else(|| token.to_string(), |member| format!("{member} {token}")))
    };
    let why = match printed {
        Ok(Break(())) if reservation.is_withdrawable() => "the reader of stdout has exited".to_owned(),
        Ok(_) => {
            reservation.deliver();
            reserved.tell_end();
            return Ok(End::Code(0));
        }
        Err(failure) => failure.message,
    };
    let fate =
        if reservation.is_withdrawable() { "is withdrawn, because" } else { "stays for its owner id, but" };
    Err(Failure::new(CANNOT_CREATE, format!("the reservation {fate} its token cannot be printed: {why}")))
}
