//! `leasehold watch`: prints changes of holders and waiters.
//!
//! Engines notify only the waiters of a queue, so this polls and prints the differences.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::future::select_all;
use leasehold::route::Tier;
use leasehold::url::parse_duration;
use leasehold::{Client, Name, Token};
use leasehold_core::engine::ClaimView;

use crate::engine::{Source, connect, describe, runtime};
use crate::exit::{End, Failure, USAGE};
use crate::output::{harmless, json_line, line, note, printable, warning};
use crate::view::{Kind, View, look_tier, not_listed, nothing_found, owner_of, tiers};

/// Print changes of holders and waiters until interrupted
///
/// Prints the current holders and waiters first, then one line for each change. In JSON the events are `holds`,
/// `waits`, `revoked` (a hold is no longer renewed), `ended` (a holder is gone) and `left` (a waiter is gone). The
/// engine is polled, so a hold that starts and ends between two polls is not reported.
#[derive(Debug, clap::Args)]
pub(crate) struct WatchArgs {
    /// Watch only locks whose names start with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,

    /// Time between two listings of the locks; on DynamoDB, each listing scans the whole table
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    #[arg(allow_hyphen_values = true)]
    every: Duration,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

/// The shortest poll interval, so that `watch` does not become an engine's busiest client.
const EVERY_MIN: Duration = Duration::from_millis(50);

/// How a claim changed between two polls.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
enum What {
    /// The claim now holds the lock.
    Holds,
    /// The claim now waits.
    Waits,
    /// The claim still holds the lock, but can no longer be renewed.
    Revoked,
    /// The claim held the lock and has ended: it was released, expired or was evicted.
    Ended,
    /// The claim was waiting and has left the queue. No poll saw it hold the lock.
    Left,
}

/// A change in its JSON form, which is printed as one object per line.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
struct Change<'a> {
    event: What,
    name: &'a Name,
    #[serde(skip_serializing_if = "Option::is_none")]
    tier: Option<&'a str>,
    kind: Option<Kind>,
    #[serde(rename = "as")]
    share: String,
    #[serde(skip)]
    mode: String,
    #[serde(flatten)]
    claim: &'a ClaimView,
}

/// Prints every change until the process is stopped.
pub(crate) fn watch(source: &Source, args: &WatchArgs) -> Result<End, Failure> {
    if args.every < EVERY_MIN {
        let message = format!(
            "`--every` must be at least {} ms, because each poll is a request",
            EVERY_MIN.as_millis()
        );
        return Err(Failure::new(USAGE, message));
    }
    runtime()?.block_on(async {
        let client = connect(source).await?;
        let tiers = tiers(&client);
        let empty = Cell::new(0);
        let on_empty = || {
            empty.set(empty.get() + 1);
            if empty.get() == tiers.len() {
                let info = client.info();
                let found = nothing_found(&args.prefix, &describe(source, info), info.own_queues);
                note(format_args!("{found}; watching"));
            }
        };
        // Each tier is polled separately, so that one that hangs delays no other.
        let polls = tiers.iter().map(|tier| Box::pin(follow(&client, tier.as_ref(), args, &on_empty)));
        select_all(polls).await.0
    })
}

/// Prints the changes of one tier. Calls `on_empty` if its first listing has no locks.
async fn follow(
    client: &Client,
    tier: Option<&Tier>,
    args: &WatchArgs,
    on_empty: impl Fn(),
) -> Result<End, Failure> {
    let clock = client.clock();
    let subject = tier.map_or_else(|| "the engine".to_owned(), |tier| format!("the tier `{}`", tier.name));
    let mut before = Vec::new();
    let mut reached = false;
    let mut out_of_reach = false;
    loop {
        match look_tier(client, tier, &args.prefix).await {
            Ok(after) => {
                if std::mem::take(&mut out_of_reach) {
                    note(format_args!("{subject} is reachable again"));
                }
                if !reached && after.is_empty() {
                    on_empty();
                }
                reached = true;
                for change in changes(&before, &after) {
                    if tell(&change, args.json)?.is_break() {
                        return Ok(End::Code(0));
                    }
                }
                before = after;
            }
            // The locks may still be held, so `before` is kept until the engine answers again. Without a configuration file, a
            // transient failure is retried even at the first poll, because connecting has shown that there is a server.
            Err(failure) if tier.is_some() || failure.is_passing || reached => {
                if !std::mem::replace(&mut out_of_reach, true) {
                    let why = tier.map(|_| not_listed(&subject, &failure));
                    warning(format_args!("{}; retrying", why.unwrap_or(failure.message)));
                }
            }
            Err(failure) => return Err(failure),
        }
        clock.sleep_until(clock.now() + args.every).await;
    }
}

fn tell(change: &Change<'_>, json: bool) -> Result<ControlFlow<()>, Failure> {
    if json {
        return json_line(change);
    }
    let token = |token: Option<Token>| token.map_or_else(String::new, |token| format!(", token {token}"));
    let Change { event, name, tier, mode, claim, .. } = change;
    let tier = tier.map(|tier| format!("{tier}  ")).unwrap_or_default();
    let owner = printable(&owner_of(claim)).into_owned();
    let said = match event {
        What::Holds => format!("holds: {mode}{}", token(claim.token)),
        What::Waits => format!("waits: {mode}"),
        What::Revoked => format!("is ending{}", token(claim.token)),
        What::Ended => format!("no longer holds{}", token(claim.token)),
        What::Left => "no longer waits".to_owned(),
    };
    line(harmless(format_args!("{name}  {tier}{owner} {said}")))
}

/// The differences, lock by lock: first the claims that have left, then the current claims in queue order.
fn changes<'a>(before: &'a [View], after: &'a [View]) -> Vec<Change<'a>> {
    let claims = |view: &'a View| view.holders.iter().chain(&view.waiting);
    let mut looks: BTreeMap<(&str, bool), (Option<&View>, _)> = BTreeMap::new();
    for view in before {
        looks.entry((view.name.as_str(), view.is_pool())).or_default().0 = Some(view);
    }
    for view in after {
        looks.entry((view.name.as_str(), view.is_pool())).or_default().1 = Some(view);
    }
    let mut changes = Vec::new();
    for (old, new) in looks.into_values() {
        let find = |view: Option<&'a View>, claim: &ClaimView| {
            view.into_iter().flat_map(claims).find(|other| is_same(other, claim))
        };
        let mut push = |event, view: &'a View, claim: &'a ClaimView| {
            let (share, mode) = (view.share(claim), view.mode_of(claim));
            let (name, tier, kind) = (&view.name, view.tier.as_deref(), view.kind);
            changes.push(Change { event, name, tier, kind, share, mode, claim });
        };
        if let Some(view) = old {
            for claim in claims(view).filter(|claim| find(new, claim).is_none()) {
                push(if claim.is_held() { What::Ended } else { What::Left }, view, claim);
            }
        }
        if let Some(view) = new {
            for claim in claims(view) {
                match (find(old, claim), claim.is_held()) {
                    (Some(seen), true) if !seen.is_held() => push(What::Holds, view, claim),
                    (Some(seen), _) if claim.revoked && !seen.revoked => push(What::Revoked, view, claim),
                    (Some(_), _) => {}
                    (None, true) => push(What::Holds, view, claim),
                    (None, false) => push(What::Waits, view, claim),
                }
            }
        }
    }
    changes
}

/// Whether two views show the same claim. Locks that other programs have taken have no leasehold id, so they are compared by
/// their metadata.
fn is_same(one: &ClaimView, two: &ClaimView) -> bool {
    one.id == two.id && (!one.is_foreign() || one.meta.owner == two.meta.owner)
}

#[cfg(test)]
mod tests {
    use leasehold::{ClaimId, Meta};
    use leasehold_core::engine::QueueView;

    use super::*;

    fn claim(id: u128, token: Option<u64>, revoked: bool) -> ClaimView {
        ClaimView {
            id: ClaimId(id),
            weight: 1,
            token: token.and_then(Token::new),
            age: Duration::ZERO,
            ttl_left: Duration::ZERO,
            revoked,
            minimum_hold: false,
            is_overdue: false,
            meta: Meta { owner: format!("h:{id}").as_str().into(), payload: None },
        }
    }

    fn queue(name: &str, claims: impl IntoIterator<Item = ClaimView>) -> View {
        let claims = claims.into_iter().collect();
        QueueView { name: Name::new(name).unwrap(), capacity: 1, claims }.into()
    }

    fn told(before: &[View], after: &[View]) -> Vec<(String, What, u128)> {
        let change = |change: Change<'_>| (change.name.to_string(), change.event, change.claim.id.0);
        changes(before, after).into_iter().map(change).collect()
    }

    #[test]
    fn each_change_is_told_once() {
        let looks = [
            vec![],
            vec![queue("a", [claim(1, Some(7), false), claim(2, None, false), claim(3, None, false)])],
            vec![queue("a", [claim(1, Some(7), true), claim(2, None, false)])],
            vec![queue("a", [claim(2, Some(8), false)]), queue("b", [claim(4, Some(9), false)])],
            vec![queue("b", [claim(4, Some(9), false)])],
        ];
        let told: Vec<_> = looks.windows(2).flat_map(|pair| told(&pair[0], &pair[1])).collect();
        let expected = [
            ("a", What::Holds, 1),
            ("a", What::Waits, 2),
            ("a", What::Waits, 3),
            ("a", What::Left, 3),
            ("a", What::Revoked, 1),
            ("a", What::Ended, 1),
            ("a", What::Holds, 2),
            ("b", What::Holds, 4),
            ("a", What::Ended, 2),
        ];
        assert_eq!(told, expected.map(|(name, what, id)| (name.to_owned(), what, id)));
        assert!(changes(&looks[3], &looks[3]).is_empty());
    }

    #[test]
    fn foreign_holders_are_told_apart_by_their_owners() {
        let foreign = |owner: &str| {
            let mut claim = claim(0, None, false);
            claim.meta.owner = owner.into();
            [queue("a", [claim])]
        };
        assert!(changes(&foreign("x"), &foreign("x")).is_empty());
        assert_eq!(
            told(&foreign("x"), &foreign("y")),
            [("a".to_owned(), What::Ended, 0), ("a".to_owned(), What::Holds, 0)]
        );
    }
}
