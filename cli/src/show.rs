//! `leasehold show`: one lock, with everybody in its queue.

use leasehold::Name;
use leasehold_core::engine::ClaimView;

use crate::engine::{Source, connect_for, describe, runtime};
use crate::exit::{End, Failure};
use crate::output::{data, json, note, table};
use crate::view::{View, holds, look, span_if_known};

/// Show the holders and waiters of one lock
///
/// A hold is `ending` if it is no longer renewed: `unlock` has revoked it, or it was released and only its minimum hold
/// remains. A program with more than 16 waiters for the lock can keep the rest in a local queue, which is not shown.
#[derive(Debug, clap::Args)]
pub(crate) struct ShowArgs {
    /// Name of the lock
    pub(crate) name: String,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Shows who holds a lock and who waits for it.
pub(crate) fn show(source: &Source, args: &ShowArgs) -> Result<End, Failure> {
    let name = Name::new(&args.name)?;
    let (view, engine) = runtime()?.block_on(async {
        let (client, _) = connect_for(source, &name).await?;
        Ok::<_, Failure>((look(&client, &name).await?, describe(source, client.info())))
    })?;
    if args.json {
        json(&view)?;
    } else if view.kind.is_none() {
        data(format_args!("`{name}` is free"))?;
        note(format_args!("looked on {engine}"));
    } else {
        let header = ["STATE", "MODE", "OWNER", "TOKEN", "AGE", "TTL LEFT", "PAYLOAD"];
        let claims = view.holders.iter().chain(&view.waiting);
        table(header, &[3, 4, 5], claims.map(|claim| row(&view, claim)))?;
    }
    Ok(End::Code(0))
}

fn row(view: &View, claim: &ClaimView) -> [String; 7] {
    let state = match (claim.revoked, holds(claim)) {
        _ if claim.looks_dead() => "looks dead",
        (true, _) => "ending",
        (false, true) => "holds",
        (false, false) => "waits",
    };
    [
        state.into(),
        view.mode_of(claim),
        claim.meta.owner.to_string(),
        claim.token.map_or_else(String::new, |token| token.to_string()),
        span_if_known(claim.age),
        span_if_known(claim.ttl_left),
        claim.meta.payload.as_deref().unwrap_or_default().to_owned(),
    ]
}
