//! The requests that the engine sends, and how it handles S3's documented responses.

use std::time::Duration;

use leasehold_core::engine::{Durability, Validity};
use leasehold_core::{Engine, ErrorKind, IfFree, Outcome, Query, Standing};
use leasehold_testkit::events::within;
use leasehold_testkit::mock::{header, response, response_with};
use leasehold_testkit::requests::{One, token, without_hedges};

use crate::mock::{self, Mock};
use crate::{claim, client, open, refused, try_open, try_open_in};

#[tokio::test]
async fn a_waiter_in_another_client_gets_a_higher_token() {
    let mock = Mock::start();
    let (url, ttl) = (format!("{}&poll=10ms", mock.url()), Duration::from_secs(60));
    let (one, two) = (client(&url, ttl).await, client(&url, ttl).await);
    let first = one.mutex("jobs/Night").unwrap().lock().await.unwrap();
    let (first_token, mutex) = (first.token(), two.mutex("jobs/Night").unwrap());
    assert!(mutex.try_lock().await.if_free().unwrap().is_none());
    let (second, released) =
        within("the handoff", async { tokio::join!(mutex.lock(), first.release()) }).await;
    released.unwrap();
    assert!(second.unwrap().token() > first_token);
}

/// The costs that the manual states are calculated from these requests.
#[tokio::test]
async fn each_operation_sends_the_documented_requests() {
    let (mock, held) = (Mock::start(), claim("a", 1));
    open(&mock.url()).await;
    mock.requests();
    let engine = try_open_in(&mock.url(), without_hedges()).await.unwrap();
    assert_eq!(mock.requests(), ["PUT", "PUT", "GET", "PUT", "GET"]);
    token(&engine.join_one(&held).await);
    assert_eq!(mock.requests(), ["GET", "PUT"]);
    token(&engine.look(&held).await);
    assert_eq!(mock.requests(), ["PUT"]);
    engine.release(&held).await;
    assert_eq!(mock.requests(), ["PUT"]);
}

#[tokio::test]
async fn throttling_is_retried_and_a_conflict_is_resolved_by_reading() {
    let (mock, held) = (Mock::start(), claim("a", 1));
    let engine = open(&mock.url()).await;
    let first = token(&engine.join_one(&held).await);
    for (status, code, requests) in [
        (503, "SlowDown", &["PUT", "PUT"][..]),
        (500, "InternalError", &["PUT", "PUT"]),
        (400, "RequestTimeout", &["PUT", "PUT"]),
        (409, "ConditionalRequestConflict", &["PUT", "GET", "PUT"]),
    ] {
        mock.requests();
        mock.refuse(status, code);
        assert_eq!(token(&engine.look(&held).await), first);
        assert_eq!(mock.requests(), requests, "{code}");
    }
    (0..6).for_each(|_| mock.refuse(503, "SlowDown"));
    let error = engine.try_join(held).await.unwrap_err();
    assert!(error.is_transient() && error.to_string().contains("throttling"), "{error:?}");
    assert_eq!(error.outcome(), Outcome::Unknown);
}

#[tokio::test]
async fn each_refusal_names_its_remedy() {
    let mock = Mock::start();
    for (status, code, kind, words) in [
        (404, "NoSuchBucket", ErrorKind::InvalidInput, "there is no bucket `bucket`"),
        (301, "PermanentRedirect", ErrorKind::InvalidInput, "check `region=`"),
        (403, "RequestTimeTooSkewed", ErrorKind::Denied, "run NTP"),
        (403, "InvalidAccessKeyId", ErrorKind::Denied, "check the access key"),
        (400, "ExpiredToken", ErrorKind::Denied, "log in again"),
        (501, "NotImplemented", ErrorKind::Unsupported, "no conditional writes"),
        (400, "KMS.DisabledException", ErrorKind::Unsupported, "check its KMS key"),
        (400, "InvalidRequest", ErrorKind::Unexpected, "InvalidRequest: so it says"),
    ] {
        mock.refuse(status, code);
        let error = try_open(&mock.url()).await.unwrap_err();
        assert!(error.kind() == kind && error.to_string().contains(words), "{code}: {error:?}");
    }
    let malformed = "<Error><Code>AuthorizationHeaderMalformed</Code><Region>us-west-2</Region></Error>";
    mock.server.reply(response(400, malformed));
    assert!(refused(&mock.url()).await.contains("write `region=us-west-2`"));
    let region = [("x-amz-bucket-region", "eu-west-1")];
    mock.server.reply(response_with(301, &region, mock::error("PermanentRedirect")));
    assert!(refused(&mock.url()).await.contains("write `region=eu-west-1`"));
    assert!(refused(&format!("{}&takeover_margin=5s", mock.url())).await.contains("`Date` header"));
}

#[tokio::test]
async fn foreign_responses_never_count_as_free_locks_or_empty_listings() {
    let mock = Mock::start();
    let engine = open(&mock.url()).await;
    let truncated = "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
    for (status, body) in
        [(404, "Not Found"), (200, ""), (200, "<html><body>Log in</body></html>"), (200, truncated)]
    {
        mock.server.reply(response(status, body));
        mock.server.reply(response(status, body));
        let listed = engine.inspect(Query { prefix: String::new(), after: None, limit: 10 }, None).await;
        for error in [listed.unwrap_err(), engine.try_join(claim("a", 1)).await.unwrap_err()] {
            assert!(error.is_transient() && error.to_string().contains("not from S3"), "{body}: {error:?}");
        }
    }
}

#[tokio::test]
async fn a_store_that_ignores_either_condition_is_refused() {
    for (ignored, words) in [("if-match", "ignores `If-Match`"), ("if-none-match", "ignores `If-None-Match`")]
    {
        let mock = Mock::start();
        mock.state().ignored = ignored;
        assert!(refused(&mock.url()).await.contains(words), "{ignored}");
    }
}

#[tokio::test]
async fn the_first_write_probes_if_opening_could_not() {
    let mock = Mock::start();
    mock.state().is_read_only = true;
    let engine = open(&mock.url()).await;
    let lock = async || engine.try_join(claim("a", 1)).await.unwrap_err().to_string();
    let grant = "s3:PutObject and s3:GetObject on arn:aws:s3:::bucket/app/*";
    assert!(engine.info().warnings.concat().contains(grant) && lock().await.contains(grant));
    mock.state().is_read_only = false;
    mock.state().ignored = "if-match";
    assert!(lock().await.contains("ignores `If-Match`"));
}

#[tokio::test]
async fn replication_and_early_expiry_are_reported_when_the_engine_opens() {
    let mock = Mock::start();
    let info_with = async |header: (&'static str, String)| {
        mock.state().headers = vec![("last-modified", "Mon, 01 Jan 2024 12:00:00 GMT".into()), header];
        open(&format!("{}&takeover_margin=off", mock.url())).await.info().clone()
    };
    let expiry =
        |day| ("x-amz-expiration", format!("expiry-date=\"{day} Jan 2024 00:00:00 GMT\", rule-id=\"idle\""));
    let safe = info_with(expiry("Thu, 04")).await;
    assert_eq!(
        (safe.durability, safe.validity, safe.warnings),
        (Durability::SingleNode, Validity::Proven, vec![])
    );
    assert!(info_with(expiry("Wed, 03")).await.warnings.concat().contains("about 36 h after its last write"));
    let replica = info_with(("x-amz-replication-status", "REPLICA".into())).await;
    assert_eq!((replica.durability, replica.validity), (Durability::AsyncReplicated, Validity::Estimated));
    assert!(replica.warnings.concat().contains("replicated"));
}

#[tokio::test]
async fn tokens_follow_the_clock_of_the_store() {
    let mock = Mock::start();
    mock.state().headers = vec![("date", "Sun, 09 Sep 2001 01:46:40 GMT".into())];
    let seconds = token(&open(&mock.url()).await.join_one(&claim("a", 1)).await).get() / 1_000_000;
    assert!((1_000_000_000..1_000_000_100).contains(&seconds), "{seconds}");
}

#[tokio::test]
async fn etags_are_unquoted_if_needed_or_the_store_is_refused() {
    let mock = Mock::start();
    mock.state().quote = Some("");
    let engine = open(&mock.url()).await;
    for id in 1..=2 {
        token(&engine.join_one(&claim("a", id)).await);
        engine.release(&claim("a", id)).await;
    }
    mock.state().quote = Some("'");
    assert!(refused(&mock.url()).await.contains("refuses `If-Match` with an object's own ETag"));
}

#[tokio::test]
async fn a_store_that_ignores_etags_without_quotes_is_refused() {
    let mock = Mock::start();
    open(&mock.url()).await;
    mock.state().ignored = "if-match";
    // Refuse the second and the fourth request, whose ETags have quotes, so that the store seems to ignore only ETags
    // without them.
    for _ in 0..2 {
        mock.server.pass(1);
        mock.refuse(412, "PreconditionFailed");
    }
    assert!(refused(&mock.url()).await.contains("ignores `If-Match`"));
}

#[tokio::test]
async fn only_writes_carry_the_checksum_and_configured_headers() {
    let mock = Mock::start();
    let url = format!("{}&sse=aws:kms&sse_kms_key_id=alias/locks&acl=private", mock.url());
    token(&open(&url).await.join_one(&claim("a", 1)).await);
    for request in mock.server.take_requests() {
        let is_write = request.method() == "PUT";
        assert_eq!(header(&request, "content-md5").is_some(), is_write);
        for (name, value) in [
            ("x-amz-server-side-encryption", "aws:kms"),
            ("x-amz-server-side-encryption-aws-kms-key-id", "alias/locks"),
            ("x-amz-acl", "private"),
        ] {
            assert_eq!(header(&request, name), is_write.then_some(value));
        }
    }
    for (options, words) in [
        ("sse=true", "`AES256`"),
        ("sse_kms_key_id=a", "needs `sse=aws:kms`"),
        ("sse=aws:kms&sse_kms_key_id=", "ARN of a KMS key"),
        ("acl=public-read", "`private`"),
    ] {
        assert!(refused(&format!("{}&{options}", mock.url())).await.contains(words), "{options}");
    }
}

#[tokio::test]
async fn a_later_try_takes_over_a_marked_claim() {
    for (option, is_marked) in [("", true), ("&takeover_margin=off", false)] {
        let mock = Mock::start();
        let set_clock =
            |time| mock.state().headers = vec![("date", format!("Thu, 01 Jan 2026 {time}:00 GMT"))];
        set_clock("00:00");
        let holder = open(&(mock.url() + option)).await;
        token(&holder.join_one(claim("m", 1)).await);
        assert_eq!(holder.info().validity == Validity::Estimated, is_marked);
        for (time, is_taken) in [("00:00", false), ("01:04", false), ("01:06", is_marked)] {
            set_clock(time);
            let standing = open(&mock.url()).await.try_claim(&[claim("m", 2)]).await.remove(0).unwrap();
            assert_eq!(matches!(standing, Standing::Held { .. }), is_taken, "{option}, {time}");
        }
    }
}
