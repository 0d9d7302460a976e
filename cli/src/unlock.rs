//! `leasehold unlock`: ends a hold manually, at the end of its lease or at once.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{ClaimId, ClaimRef, Client, Error, ErrorKind, Manner, Name, Token};
use leasehold_core::engine::ClaimView;

use crate::engine::{Source, connect, connect_route, describe, runtime};
use crate::exit::{End, Failure, USAGE};
use crate::members::look_pool;
use crate::output::{data, json, note, printable, warning_even_if_quiet};
use crate::view::{View, kept_for, look};

/// Revoke a lock from its holders
///
/// The holder is notified, and can no longer renew the lock. The next waiter gets the lock when the holder releases it, or
/// when the TTL expires. A holder that ignores the notification then keeps working without the lock. So if you can, stop
/// the holder's process instead of using this command. Without --token, all holders are revoked. Waiters keep their
/// positions. A reservation is ended, as by `leasehold release`, which stops a command that runs under it.
#[derive(Debug, clap::Args)]
pub(crate) struct UnlockArgs {
    /// Name of the lock
    pub(crate) name: String,

    /// End only the hold that has this fencing token; `leasehold show` prints the tokens
    ///
    /// If that hold is over, nothing is changed, and the exit code is still 0.
    #[arg(long, value_name = "TOKEN")]
    token: Option<Token>,

    /// End all reservations of a semaphore; without this or --token, the command refuses to end several
    #[arg(long, conflicts_with = "token")]
    all: bool,

    /// Free the lock immediately, although the old holder may still be working
    ///
    /// Prints how long the old holder may still believe that it has the lock. It also prints a fencing token. If your
    /// storage has a fence, raise the fence's mark (the highest token that it has seen) to that token, so that it rejects
    /// the old holder's writes.
    ///
    /// On the engines `postgres+advisory` and `mysql+getlock`, this option terminates the holder's database session, which
    /// releases all locks of that session.
    #[arg(long)]
    force: bool,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// What was done to one holder.
#[derive(Debug, serde::Serialize)]
struct Ended {
    id: ClaimId,
    owner: String,
    token: Option<Token>,
    /// The longest time for which the holder may still consider its lease valid. After that it has stopped in any case.
    /// `null` if the server does not know.
    believes_ms: Option<u64>,
    /// The token to which the storage's fence should be raised, so that the storage refuses the old holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    raise_to: Option<u64>,
    /// Whether renewals had already stopped before this call, because the claim was revoked, or released with a minimum
    /// hold.
    #[serde(skip)]
    was_ending: bool,
    #[serde(skip)]
    is_reservation: bool,
    /// Who worked under the reservation.
    #[serde(skip_serializing_if = "Option::is_none")]
    worker: Option<Arc<str>>,
}

/// What was done.
#[derive(Debug, serde::Serialize)]
struct Unlocked {
    name: Name,
    manner: &'static str,
    ended: Vec<Ended>,
}

/// Ends the holds of a lock. Its waiters are not affected.
pub(crate) fn unlock(source: &Source, args: &UnlockArgs) -> Result<End, Failure> {
    let name = Name::new(&args.name)?;
    let (pool, own, engine) = runtime()?.block_on(async {
        let client = connect(source).await?;
        let own = async {
            let info = connect_route(&client, &name).await?;
            let ended = end(&client, &name, info.own_queues, args).await?;
            Ok((!ended.is_empty()).then_some((ended, info.dead_ttls)))
        };
        let own = own.await;
        Ok::<_, Failure>((look_pool(&client, &name, &own).await, own, describe(source, client.info())))
    })?;
    if let Some(View { name: member, .. }) = pool.members.first() {
        warning_even_if_quiet(format_args!(
            "the locks under `{name}/` were not unlocked; `leasehold show {name}` lists them; unlock each member of a pool by its \
             name, as in `leasehold unlock {member}`"
        ));
    }
    let (ended, dead_ttls) = own?.unwrap_or_default();
    if args.json {
        let manner = if args.force { "evict" } else { "revoke" };
        json(&Unlocked { name, manner, ended })?;
    } else if let Some(token) = args.token.filter(|_| ended.is_empty()) {
        warning_even_if_quiet(format_args!(
            "nothing was unlocked, because `{name}` is not held with token {token} on {engine}; `leasehold show` lists the holders"
        ));
    } else if ended.is_empty() {
        note(format_args!("`{name}` is not held on {engine}"));
    } else {
        for one in &ended {
            data(sentence(&name, one, dead_ttls))?;
        }
    }
    Ok(End::Code(0))
}

/// Ends the selected holds, and returns what was done to each. It revokes them first, even with `--force`, so that no renewal
/// can extend the deadline that is reported. The exception is a holder whose database session is terminated, which cannot be
/// revoked first. `by_session` says that the engine's locks belong to such sessions.
async fn end(
    client: &Client,
    name: &Name,
    by_session: bool,
    args: &UnlockArgs,
) -> Result<Vec<Ended>, Failure> {
    let mut view = look(client, name).await?;
    view.holders.retain(|holder| args.token.is_none() || holder.token == args.token);
    view.read_workers(client).await?;
    let (mut holders, force) = (view.holders.clone(), args.force);
    if by_session && args.token.is_some() {
        let message = "this engine does not list tokens; check the holder with `leasehold show`, and leave out `--token`";
        return Err(Error::new(ErrorKind::Unsupported, "unlock", message).into());
    }
    if view.reservations.len() > 1 && !args.all {
        let message = format!(
            "`{name}` has {} reservations; end one with `--token`, as `leasehold show {name}` lists them, or all with `--all`",
            view.reservations.len()
        );
        return Err(Failure::new(USAGE, message));
    }
    for worker in view.reservations.iter().filter_map(|reservation| reservation.worker.as_ref()) {
        note(format_args!("stopping the command that {worker} runs under the reservation"));
    }
    match holders.iter().find(|holder| holder.is_foreign()) {
        Some(_) if by_session && force => {}
        Some(foreign) => {
            let advice = if by_session {
                "cannot be revoked; `--force` terminates its database session, which releases all locks of that session"
            } else {
                "leasehold cannot revoke; release the lock in that client, or delete the key if it is no longer in use"
            };
            let message = format!("`{name}` is held by {}, which {advice}", printable(&foreign.meta.owner));
            return Err(Error::new(ErrorKind::Refused, "unlock", message).into());
        }
        None => {
            for holder in &holders {
                match holder.token.filter(|_| holder.meta.is_reservation() && !force) {
                    Some(token) => client.mutex(name.as_str())?.end_reservation(token).await.map(drop)?,
                    None => client.unlock(claim(name, holder), Manner::Revoke).await?,
                }
            }
            // A holder that learned of the revocation at once may already have released the lock. It stays in the report,
            // because this call ended its hold.
            for now in look(client, name).await?.holders {
                if let Some(holder) = holders.iter_mut().find(|holder| holder.id == now.id) {
                    *holder = ClaimView { revoked: holder.revoked, ..now };
                }
            }
        }
    }
    if force {
        for holder in &holders {
            client.unlock(claim(name, holder), Manner::Evict).await?;
        }
    }
    Ok(holders.iter().map(|holder| ended(&view, holder, force)).collect())
}

fn ended(view: &View, holder: &ClaimView, force: bool) -> Ended {
    let left = u64::try_from(holder.ttl_left.as_millis()).unwrap_or(u64::MAX);
    Ended {
        id: holder.id,
        owner: holder.meta.owner.to_string(),
        token: holder.token,
        believes_ms: (!holder.is_foreign()).then_some(left),
        raise_to: holder.token.filter(|_| force).map(|token| token.get() + 1),
        was_ending: holder.revoked,
        is_reservation: holder.meta.is_reservation(),
        worker: view.reservation(holder).and_then(|reservation| reservation.worker.clone()),
    }
}

fn claim(name: &Name, holder: &ClaimView) -> ClaimRef {
    ClaimRef { name: name.clone(), id: holder.id }
}

fn sentence(name: &Name, ended: &Ended, dead_ttls: u32) -> String {
    let owner = printable(&ended.owner);
    let token = ended.token.map_or_else(|| "?".into(), |token| token.to_string());
    let Some(left) = ended.believes_ms else {
        return format!(
            "terminated the session of {owner}, unless it had just released `{name}`; all locks of that session are \
             free. The old holder may keep working until it notices, and only a fence that has seen the next \
             holder's token rejects its writes"
        );
    };
    let free_ms = kept_for(Duration::from_millis(left), dead_ttls).as_millis();
    match ended.raise_to {
        None if ended.is_reservation => {
            let worker = ended.worker.as_deref().map(printable);
            let stopped =
                worker.map(|worker| format!(", and stopped the command of {worker}")).unwrap_or_default();
            format!("ended the reservation of `{name}` by {owner} (token {token}){stopped}")
        }
        None if ended.was_ending => format!(
            "the hold of {owner} on `{name}` (token {token}) is already ending; the lock is free within {free_ms} ms, or at \
             once with `--force`"
        ),
        None => format!(
            "revoked `{name}` from {owner} (token {token}); the lock is free within {free_ms} ms, and may be sooner if that \
             holder is still running"
        ),
        Some(raise) => format!(
            "took `{name}` from {owner} (token {token}), which, if it is still running, may consider its lease valid for \
             another {left} ms; raise the fence to {raise} now, so that the storage rejects its writes"
        ),
    }
}
