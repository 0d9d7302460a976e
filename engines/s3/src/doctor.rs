//! The checks that only `doctor` runs.

use hyper::HeaderMap;
use leasehold_core::Result;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::record::document::Kind;
use leasehold_core::mark::Mark;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::checks::{self, Checked, probe_path, write_probe};
use crate::connection::{Bucket, ETagForm, folder};
use crate::error::{self, Action};

const OPERATION: &str = "examine";
/// How many times the write of a probe is tried. It can fail because another client is writing the probe too.
const REWRITES_MAX: usize = 5;

#[derive(Deserialize)]
struct Lifecycle {
    #[serde(default, rename = "Rule")]
    rules: Vec<Rule>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Rule {
    status: String,
    /// The older form of the filter.
    prefix: String,
    filter: Filter,
    noncurrent_version_expiration: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Filter {
    prefix: String,
    and: Option<IgnoredAny>,
    tag: Option<IgnoredAny>,
    object_size_greater_than: Option<IgnoredAny>,
}

/// All checks of the bucket.
pub(crate) async fn all(bucket: &Bucket) -> Result<Vec<Finding>> {
    // The probes are written first, so that their headers reflect the bucket's current settings.
    let written = match rewrite_probes(bucket).await {
        Err(error) if error.has_mark(Mark::Forbidden) => {
            let message = "cannot check versioning and the lifecycle rules without writing to each folder";
            vec![Finding::new("eviction", Severity::Unknown, message, Action::Put.grant(bucket.target()))]
        }
        written => written?,
    };
    let Checked { mut findings, .. } = checks::check(bucket).await?;
    findings.extend(written);
    let before = bucket.env.clock.wall_micros();
    findings.push(listing(bucket).await?);
    findings.push(bucket.client.clock_finding(before, "takeovers by a try and the tokens of deleted locks"));
    Ok(findings)
}

async fn rewrite_probes(bucket: &Bucket) -> Result<Vec<Finding>> {
    let (form, mut findings) = (checks::probe(bucket, OPERATION).await?, Vec::new());
    for kind in [Kind::Lock, Kind::Job, Kind::Setting] {
        let headers = rewrite_probe(bucket, kind, form).await?;
        findings.extend(match kind {
            Kind::Lock => Some(versioning(bucket, &headers).await),
            Kind::Job => expiry(
                bucket,
                kind,
                &headers,
                "job records, so a job can repeat a period and lose its history",
            ),
            Kind::Setting => {
                expiry(bucket, kind, &headers, "the token offsets of moved routes, so their tokens can fall")
            }
        });
    }
    Ok(findings)
}

/// Replaces a folder's probe on the condition of its current version, and returns the headers of the new one.
async fn rewrite_probe(bucket: &Bucket, kind: Kind, form: ETagForm) -> Result<HeaderMap> {
    let (path, mut is_replaced) = (probe_path(kind), false);
    for _ in 0..=REWRITES_MAX {
        match bucket.get(OPERATION, &path).await? {
            Some(object) if is_replaced => return Ok(object.headers),
            object => {
                let version = object.map(|object| form.of(&object.etag));
                is_replaced =
                    write_probe(bucket, OPERATION, kind, version.as_ref()).await? && version.is_some();
            }
        }
    }
    Err(error::probe_contended(OPERATION))
}

/// A finding if a lifecycle rule covers a folder whose objects must stay.
fn expiry(bucket: &Bucket, kind: Kind, headers: &HeaderMap, deleted: &str) -> Option<Finding> {
    checks::lifetime(headers)?;
    let message = format!("a lifecycle rule covers {}/ and deletes {deleted}", bucket.show(folder(kind)));
    let remedy = format!("limit the rule to the prefix `{}locks/`", bucket.prefix);
    Some(Finding::new("eviction", Severity::Warning, message, remedy))
}

async fn versioning(bucket: &Bucket, headers: &HeaderMap) -> Finding {
    if headers.get("x-amz-version-id").is_none_or(|id| id == "null") {
        return Finding::fine("versioning", "the bucket keeps no old versions of the locks");
    }
    if headers.contains_key("x-amz-object-lock-mode") {
        let message = "Object Lock retains a version for every renewal of a lock";
        return Finding::new(
            "versioning",
            Severity::Warning,
            message,
            "use a bucket without a default retention",
        );
    }
    let locks = format!("{}locks/", bucket.prefix);
    let expires_versions = |Rule { status, prefix, filter, noncurrent_version_expiration }: &Rule| {
        let is_narrower =
            filter.and.is_some() || filter.tag.is_some() || filter.object_size_greater_than.is_some();
        let covers = locks.starts_with(prefix) && locks.starts_with(&filter.prefix) && !is_narrower;
        status == "Enabled" && covers && noncurrent_version_expiration.is_some()
    };
    let found = "the bucket keeps a version for every renewal of a lock";
    let remedy = format!(
        "add a lifecycle rule that expires noncurrent versions under `{locks}`, or use an unversioned bucket"
    );
    match bucket.xml::<Lifecycle>(OPERATION, Action::GetLifecycle, "lifecycle=").await {
        Ok(Lifecycle { rules }) if rules.iter().any(expires_versions) => {
            Finding::fine("versioning", format!("{found}, and a lifecycle rule expires them"))
        }
        Err(error) if error.has_mark(Mark::Forbidden) => Finding::new(
            "versioning",
            Severity::Unknown,
            format!("{found}, and the credentials may not check whether a lifecycle rule expires them"),
            Action::GetLifecycle.grant(bucket.target()),
        ),
        // A bucket without rules responds with an error.
        _ => Finding::new(
            "versioning",
            Severity::Warning,
            format!("{found}, and no rule was found that expires them"),
            remedy,
        ),
    }
}

async fn listing(bucket: &Bucket) -> Result<Finding> {
    match bucket.page(OPERATION, folder(Kind::Lock), None).await {
        Ok(_) => Ok(Finding::fine("rights", "the credentials may list the locks")),
        Err(error) if error.has_mark(Mark::Forbidden) => Ok(Finding::new(
            "rights",
            Severity::Warning,
            "the credentials may not list the bucket, so `ls` fails, and on AWS so does the first use of each lock",
            Action::List.grant(bucket.target()),
        )),
        Err(error) => Err(error),
    }
}
