//! `leasehold show`: one lock, with all its holders and waiters.

use std::collections::HashMap;

use leasehold::{Client, Moment, Name, Query};
use leasehold_core::engine::ClaimView;
use leasehold_core::kit::forward::{STANDBY_COMPANION, find_holder};

use crate::engine::{Source, connect, connect_route, describe, runtime};
use crate::exit::{End, Failure};
use crate::ls::print_table;
use crate::members::{PoolView, look_pool};
use crate::output::{data, json, note, printable, table};
use crate::view::{View, look, owner_of, requested};

/// Show the holders and waiters of one lock
///
/// Besides `holds` and `waits`, a claim can be `reserved`, released but kept for its `minimum hold` (`run --at-least`), `ending`
/// because `leasehold unlock` has revoked it, or a `standby` of an election that has been granted the lock but has not begun
/// to lead. If one program or the lock service has more than 16 waiters for the lock, it can keep the others in its own memory,
/// and those are not shown.
///
/// The column REQUESTED says when the caller asked for the lock, which can be long before it got it. The column TTL LEFT is the
/// time until the lease expires. It says "at most" if the engine gives only an upper bound.
#[derive(Debug, clap::Args)]
pub(crate) struct ShowArgs {
    /// Name of the lock, or of a pool that is used with `leasehold run --one-of`
    pub(crate) name: String,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(serde::Serialize)]
struct Shown {
    #[serde(flatten)]
    view: View,
    #[serde(flatten)]
    pool: PoolView,
}

/// Shows who holds a lock and who waits for it.
pub(crate) fn show(source: &Source, args: &ShowArgs) -> Result<End, Failure> {
    let name = Name::new(&args.name)?;
    let (pool, own, engine) = runtime()?.block_on(async {
        let client = connect(source).await?;
        let own = async {
            connect_route(&client, &name).await?;
            let began = client.clock().now();
            let mut view = look(&client, &name).await?;
            view.standby = is_standby(&client, &view, began).await?;
            view.read_workers(&client).await?;
            if view.ttl_left_at_most {
                ask_times_left(&client, &mut view).await;
            }
            Ok(Some(view).filter(|view| view.kind.is_some()))
        };
        let own = own.await;
        Ok::<_, Failure>((look_pool(&client, &name, &own).await, own, describe(source, client.info())))
    })?;
    let is_pool = !pool.members.is_empty() || !pool.pool_waiting.is_empty();
    let plain = if own.is_ok() { "is free, and " } else { "" };
    let own = if is_pool { None } else { own? };
    let view = own.unwrap_or_else(|| View::free(&name));
    if args.json {
        json(&Shown { view, pool })?;
    } else if is_pool {
        print_table(&pool.members, false)?;
        for claim in &pool.pool_waiting {
            let since = if claim.age.is_zero() {
                String::new()
            } else {
                format!(" (requested {})", requested(claim.age))
            };
            data(format_args!("{} waits for any member{since}", printable(&owner_of(claim))))?;
        }
        note(format_args!(
            "these are the locks under `{name}/`; the plain lock `{name}` {plain}does not exclude them"
        ));
    } else if view.kind.is_none() {
        data(format_args!("`{name}` is free"))?;
        note(format_args!("looked on {engine}"));
    } else {
        let header = ["STATE", "MODE", "OWNER", "TOKEN", "REQUESTED", "TTL LEFT", "PAYLOAD"];
        let claims = view.holders.iter().chain(&view.waiting);
        table(header, &[3, 4, 5], claims.map(|claim| row(&view, claim)))?;
        if view.may_have_more_waiters() {
            note(
                "there may be more waiters: a client or the lock service can keep more than the engine lists",
            );
        }
    }
    Ok(End::Code(0))
}

/// Whether the holder is a standby of an election. `began` is when the read of `view` began.
async fn is_standby(client: &Client, view: &View, began: Moment) -> Result<bool, Failure> {
    let Some(name) = view.name.companion(STANDBY_COMPANION).filter(|_| view.capacity == Some(1)) else {
        return Ok(false);
    };
    let claims = [&view.holders[..], &view.waiting].concat();
    let markers = async {
        Ok(client
            .inspect(Query::exactly(&name))
            .await?
            .queue(&name)
            .map(|queue| queue.claims)
            .unwrap_or_default())
    };
    let holder = find_holder(&claims, None, markers, || client.clock().now().since(began)).await?;
    Ok(holder.is_some_and(|(_, is_standby)| is_standby))
}

/// Replaces the upper bounds on the time left with the server's exact times. If the server cannot supply them, the bounds
/// are still correct.
async fn ask_times_left(client: &Client, view: &mut View) {
    let times: HashMap<_, _> = client.engine().times_left(&view.name).await.into_iter().flatten().collect();
    view.ttl_left_at_most = false;
    for claim in view.holders.iter_mut().chain(&mut view.waiting).filter(|claim| !claim.ttl_left.is_zero()) {
        match times.get(&claim.id) {
            Some(left) => claim.ttl_left = claim.ttl_left.min(*left),
            None => view.ttl_left_at_most = true,
        }
    }
}

fn row(view: &View, claim: &ClaimView) -> [String; 7] {
    [
        view.state(claim),
        view.mode_of(claim),
        claim.meta.owner.to_string(),
        claim.token.map_or_else(String::new, |token| token.to_string()),
        requested(claim.age),
        view.ttl_left(claim),
        claim.meta.text().unwrap_or_default().to_owned(),
    ]
}
