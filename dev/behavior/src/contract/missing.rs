//! Rule 11 of the engine contract: `leave` reports a removed claim as missing, and no other claim.

use std::time::Duration;

use leasehold_core::claim::{Claim, Manner};
use leasehold_core::engine::Left;

use crate::broken::{queue, with};
use crate::probe::{LONG, Probe};
use crate::setup::Setup;
use crate::test::{Test, test};
use crate::verdict::{Verdict, ensure};
use crate::wait::patiently;

/// The stacks that can tell that a claim is missing.
const CAN_TELL: &[&str] = &[
    "consul",
    "dynamodb",
    "etcd",
    "kubernetes",
    "postgres",
    "redis",
    "redis+cluster",
    "redis+sentinel",
    "redlock",
    "s3",
    "service",
    "service+redis",
    "sqlite",
    "tiers+move",
    "tiers+redis",
    "zookeeper",
];

/// After this time, an engine may have resent a release or stopped waiting for a node.
const PROMPT: Duration = Duration::from_millis(200);

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("line11", a_held_claim_is_never_missing)
            .catches("trusts a resent leave", with::<queue::TrustsResentLeave>),
        test!("line11", a_removed_claim_is_missing)
            .on(CAN_TELL)
            .catches("hides missing claims", with::<queue::HidesMissing>),
    ]
}

/// Releases the claims in one request. Returns `None` if an injected fault made a retry necessary.
async fn release_once(probe: &Probe, claims: &[Claim]) -> Verdict<Option<Vec<Left>>> {
    let leaves: Vec<_> = claims.iter().cloned().map(Claim::into_leave).collect();
    let mut attempts = 0;
    let release = async || {
        attempts += 1;
        probe.engine.leave(&leaves).await.into_iter().collect()
    };
    let found = probe.waits.ask(release).await?;
    Ok((attempts == 1).then_some(found))
}

async fn a_held_claim_is_never_missing(setup: Setup) -> Verdict {
    let probe = setup.probe().await?;
    for round in 0..6 {
        let claims: Vec<_> =
            (0..=round % 2).map(|nth| probe.claim(&format!("{round}-{nth}"), LONG)).collect();
        for claim in &claims {
            probe.join(claim).await?.held()?;
        }
        if round < 2 {
            probe.end(&claims[0], Manner::Revoke).await?;
        }
        let found = release_once(&probe, &claims).await?.unwrap_or_default();
        ensure!(!found.contains(&Left::Missing), "a held claim is reported as missing: {found:?}");
    }
    Ok(())
}

async fn a_removed_claim_is_missing(setup: Setup) -> Verdict {
    let (probe, operator) = (setup.probe().await?, setup.probe().await?);
    for has_successor in [false, true] {
        let attempt = async |_| {
            let name = probe.env.rng.next().to_string();
            let claims = [probe.claim(&format!("{name}-kept"), LONG), probe.claim(&name, LONG)];
            for claim in &claims {
                probe.join(claim).await?.held()?;
            }
            operator.end(&claims[1], Manner::Evict).await?;
            if has_successor {
                operator.join(&operator.claim(&name, LONG)).await?;
            }
            let sent = probe.env.now();
            let found = release_once(&probe, &claims).await?;
            Ok(found.filter(|found| found.contains(&Left::Missing) || probe.env.now() < sent + PROMPT))
        };
        let found = patiently(PROMPT, attempt).await?;
        ensure!(
            found == [Left::Done, Left::Missing],
            "only the second claim is missing, but found {found:?}"
        );
    }
    Ok(())
}
