//! Checks that the store honours conditional writes, by writing to a test object, the *probe*. It also has the findings
//! that connecting and `doctor` share.

use std::time::{Duration, SystemTime};

use hyper::HeaderMap;
use leasehold_core::Result;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::record::document::Kind;
use leasehold_core::kit::retry::{Attempts, jitter};
use leasehold_core::mark::Mark;

use crate::config::TTL_MAX;
use crate::connection::{Bucket, ETag, ETagForm, folder};
use crate::error::{self, Action};

/// How many times a store may accept a false condition before it is refused. Once is not proof, because such a write also
/// succeeds if the probe is missing: on first use, and after a lifecycle rule has deleted it.
const PROBE_ROUNDS: usize = 3;
/// How many times a write with a true condition is tried. It can fail because other clients are writing the probe too, so
/// the attempts are separated by [`BACKOFF`].
const MATCH_ROUNDS: usize = 8;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_secs(1));

/// The results of the checks that run when the engine is opened.
pub(crate) struct Checked {
    /// The form in which the store accepts ETags, or `None` if the credentials may not write the probe.
    pub(crate) form: Option<ETagForm>,
    pub(crate) is_replicated: bool,
    pub(crate) findings: Vec<Finding>,
}

/// The path of a folder's probe. It cannot collide with a lock or a job, because their keys contain no `_`.
pub(crate) fn probe_path(kind: Kind) -> String {
    format!("{}/_probe", folder(kind))
}

/// Writes a folder's probe, and returns whether the condition held.
pub(crate) async fn write_probe(
    bucket: &Bucket,
    operation: &'static str,
    kind: Kind,
    version: Option<&ETag>,
) -> Result<bool> {
    let text = r#"{"about":"leasehold checks the bucket with this object. It may be deleted."}"#.to_owned();
    Ok(bucket.put(operation, &Attempts::default(), &probe_path(kind), version, text).await?.is_some())
}

/// Fails unless the store refuses false conditions and accepts true ones. Returns the form of ETag with which it does so.
pub(crate) async fn probe(bucket: &Bucket, operation: &'static str) -> Result<ETagForm> {
    refuses_false(bucket, operation, ETagForm::Unchanged).await?;
    if bucket.client.endpoint().is_amazon_s3() {
        return Ok(ETagForm::Unchanged);
    }
    let form = accepts_true(bucket, operation).await?;
    if matches!(form, ETagForm::Bare) {
        refuses_false(bucket, operation, form).await?;
    }
    Ok(form)
}

/// Finds the form in which the store accepts an object's current ETag.
async fn accepts_true(bucket: &Bucket, operation: &'static str) -> Result<ETagForm> {
    let (env, mut backoff, mut refused) = (&bucket.env, BACKOFF, Vec::new());
    for _ in 0..MATCH_ROUNDS {
        let Some(object) = bucket.get(operation, &probe_path(Kind::Lock)).await? else {
            write_probe(bucket, operation, Kind::Lock, None).await?;
            continue;
        };
        for form in [ETagForm::Unchanged, ETagForm::Bare] {
            if write_probe(bucket, operation, Kind::Lock, Some(&form.of(&object.etag))).await? {
                return Ok(form);
            }
        }
        refused.push(object.etag);
        env.clock.sleep_until(env.now() + jitter(env, backoff.next_delay())).await;
    }
    refused.dedup();
    Err(if refused.len() == 1 { error::never_matches(operation) } else { error::probe_contended(operation) })
}

/// Fails unless the store refuses both kinds of false condition on an existing object.
async fn refuses_false(bucket: &Bucket, operation: &'static str, form: ETagForm) -> Result<()> {
    let wrong = form.of(&ETag::from_static("\"0123456789abcdef0123456789abcdef\""));
    let mut ignored = "";
    for _ in 0..PROBE_ROUNDS {
        if write_probe(bucket, operation, Kind::Lock, None).await? {
            ignored = "If-None-Match";
        } else if write_probe(bucket, operation, Kind::Lock, Some(&wrong)).await? {
            ignored = "If-Match";
        } else {
            return Ok(());
        }
    }
    Err(error::ignores(operation, ignored))
}

/// Runs the probe, and checks the replication and lifecycle rules that the headers of its object reveal.
pub(crate) async fn check(bucket: &Bucket) -> Result<Checked> {
    let (form, conditions) = match probe(bucket, "connect").await {
        Err(error) if error.has_mark(Mark::Forbidden) => {
            let message = "the credentials may not write, so they can list locks but not acquire them";
            (None, Finding::new("rights", Severity::Warning, message, Action::Put.grant(bucket.target())))
        }
        probed => {
            (Some(probed?), Finding::fine("conditions", "the store refuses writes whose condition is false"))
        }
    };
    let endpoint = bucket.client.endpoint();
    let place = format!("the locks are in {}, at {}", bucket.show(""), endpoint.url);
    let mut findings = vec![Finding::fine("lock-space", place), conditions];
    let headers = bucket.get("connect", &probe_path(Kind::Lock)).await?.map(|object| object.headers);
    let is_replicated =
        headers.as_ref().is_some_and(|headers| headers.contains_key("x-amz-replication-status"));
    if let Some(headers) = &headers {
        findings.extend([replication(is_replicated), lock_expiry(bucket, headers)]);
    }
    Ok(Checked { form, is_replicated, findings })
}

fn replication(is_replicated: bool) -> Finding {
    match is_replicated {
        false => Finding::fine("replication", "the store reports no replication of the locks"),
        true => Finding::new(
            "replication",
            Severity::Unsafe,
            "the locks are replicated to or from another bucket, so clients of both buckets may hold a lock at the same time",
            "exclude the prefix from the replication rules, and delete the object `locks/_probe`",
        ),
    }
}

/// How long after its last write a lifecycle rule deletes an object, if one does. It is zero if the dates cannot be read.
pub(crate) fn lifetime(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let date = |text: Option<&str>| httpdate::parse_http_date(text?).ok();
    // As in `expiry-date="Sun, 23 Dec 2012 00:00:00 GMT", rule-id="idle"`.
    let (_, expiry) = text("x-amz-expiration")?.split_once("expiry-date=\"")?;
    let dates: Option<(SystemTime, SystemTime)> =
        date(expiry.split('"').next()).zip(date(text("last-modified")));
    Some(dates.and_then(|(expiry, written)| expiry.duration_since(written).ok()).unwrap_or_default())
}

fn lock_expiry(bucket: &Bucket, headers: &HeaderMap) -> Finding {
    let Some(lifetime) = lifetime(headers) else {
        return Finding::fine(
            "eviction",
            "no lifecycle rule expires the locks, so each name keeps one object",
        );
    };
    let found =
        format!("a lifecycle rule deletes a lock about {} h after its last write", lifetime.as_secs() / 3600);
    if lifetime >= 2 * TTL_MAX {
        return Finding::fine("eviction", found);
    }
    Finding::new(
        "eviction",
        if lifetime < TTL_MAX { Severity::Unsafe } else { Severity::Warning },
        format!("{found}, and a lock that is deleted while it is held can be acquired again"),
        format!("expire {} after two days or more, and not on a date", bucket.show("locks/")),
    )
}
