//! `leasehold ls`: what is locked.

use crate::engine::{Source, connect, describe, runtime};
use crate::exit::{End, Failure, UNAVAILABLE};
use crate::output::{error, json, note, table};
use crate::view::{Listing, UNLISTED_WAITERS, View, look_tiers, nothing_found, requested};

/// List the locks that have a holder or a waiter
///
/// A pool (`run --one-of`) that has waiters gets a row of its own. Its waiters are not counted again for its members.
///
/// With a configuration file, lists the locks of all engines in that file. If one engine is down, lists the locks of the
/// others, and exits with code 69.
#[derive(Debug, clap::Args)]
pub(crate) struct LsArgs {
    /// List only locks whose names start with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Lists the locks that have a holder or a waiter, then reports the tiers that could not be listed.
pub(crate) fn ls(source: &Source, args: &LsArgs) -> Result<End, Failure> {
    let runtime = runtime()?;
    let listed = runtime.block_on(async {
        let client = connect(source).await?;
        let listing = look_tiers(&client, &args.prefix).await;
        Ok::<_, Failure>((listing, client.engine().router().is_some(), client.info().clone()))
    });
    // The name lookup of a tier that timed out may still be running, and cannot be cancelled.
    runtime.shutdown_background();
    let (Listing { views, mut down }, routed, info) = listed?;
    if !routed && let Some((_, failure)) = down.pop() {
        return Err(failure);
    }
    if args.json {
        json(&views)?;
    } else if !views.is_empty() {
        print_table(&views, routed)?;
    } else if down.is_empty() {
        note(nothing_found(&args.prefix, &describe(source, &info), info.own_queues));
    }
    for (tier, failure) in &down {
        error(format_args!("the locks of the tier `{tier}` are not listed: {}", failure.message));
    }
    Ok(End::Code(if down.is_empty() { 0 } else { UNAVAILABLE }))
}

pub(crate) fn print_table(views: &[View], routed: bool) -> Result<(), Failure> {
    let header = ["NAME", "TIER", "MODE", "HELD BY", "TOKEN", "REQUESTED", "TTL LEFT", "WAITING"];
    let rows = views.iter().map(row);
    if routed {
        table(header, &[4, 5, 6, 7], rows)?;
    } else {
        table(without_tier(header), &[3, 4, 5, 6], rows.map(without_tier))?;
    }
    if views.iter().any(View::may_have_more_waiters) {
        note(UNLISTED_WAITERS);
    }
    Ok(())
}

fn without_tier<T>([name, _, mode, owner, token, age, ttl, waiting]: [T; 8]) -> [T; 7] {
    [name, mode, owner, token, age, ttl, waiting]
}

fn row(view: &View) -> [String; 8] {
    let first = view.holders.first();
    [
        view.name.to_string(),
        view.tier.as_deref().unwrap_or_default().to_owned(),
        view.mode(),
        view.held_by(),
        first.and_then(|claim| claim.token).map_or_else(String::new, |token| token.to_string()),
        first.map_or_else(String::new, |claim| requested(claim.age)),
        first.map_or_else(String::new, |claim| view.ttl_left(claim)),
        view.waiters(),
    ]
}
