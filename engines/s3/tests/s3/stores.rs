//! The engine on real stores.

use futures_util::{StreamExt, stream};
use leasehold_core::examine::Severity;
use leasehold_core::{Engine, ErrorKind, NAME_BYTES_MAX, Standing};
use leasehold_testkit::crash::holds_survive;
use leasehold_testkit::findings::{Findings, assert_finds};
use leasehold_testkit::jobs::belong_to_the_lock_space;
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::requests::{One, ahead, listed, token};
use leasehold_testkit::s3::{Kind, S3, SECRET};
use leasehold_testkit::setting::is_a_register_of_the_lock_space;

use crate::{claim, open, refused, try_open};

fn minio() -> S3 {
    S3::start_kind(Kind::Minio).unwrap()
}

/// An engine that a slow machine does not time out.
async fn open_at(store: &S3, prefix: &str) -> leasehold_s3::S3 {
    open(&store.engine_url().replace("/app?", &format!("/{prefix}?timeout=60s&"))).await
}

#[tokio::test]
#[ignore = "long: needs rclone"]
async fn rclone_is_refused() {
    let store = S3::start_kind(Kind::Rclone).unwrap();
    let error = try_open(&store.engine_url()).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Unsupported && error.to_string().contains("ignores"), "{error:?}");
}

#[tokio::test]
#[ignore = "long: needs MinIO"]
async fn a_wrong_bucket_or_secret_is_named() {
    let store = minio();
    let url = store.engine_url();
    assert!(refused(&url.replace("@leasehold", "@missing")).await.contains("there is no bucket `missing`"));
    assert!(refused(&url.replace(SECRET, "wrong")).await.contains("does not accept these credentials"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs MinIO"]
async fn a_write_whose_reply_is_lost_is_found_by_reading() {
    let store = minio();
    let proxy = Proxy::before(store.addr(), 1).unwrap();
    let engine = open(&format!("{}&timeout=60s", store.engine_url_at(proxy.addr()))).await;
    let (holder, waiter) = (claim("a", 1), claim("a", 2));
    token(&engine.join_one(&holder).await);
    // The record is cached, so the next request is the write.
    proxy.drop_way(Way::ToClient);
    let joining = engine.join(std::slice::from_ref(&waiter));
    proxy.await_loss().unwrap();
    let record = || store.ask("GET", "/app/locks/a", &[], "").unwrap().ok().unwrap();
    let applied = record();
    assert!(applied.contains(&waiter.id.to_string()), "{applied}");
    proxy.heal().unwrap();
    assert_eq!(ahead(&joining.await.remove(0).unwrap()), 1);
    assert_eq!(record(), applied, "the engine has written again");
}

#[tokio::test]
#[ignore = "long: needs moto"]
async fn a_deleted_record_ends_the_hold_and_tokens_keep_rising() {
    let store = S3::start_kind(Kind::Moto).unwrap();
    let (engine, held) = (open_at(&store, "app").await, claim("a", 1));
    let first = token(&engine.join_one(&held).await);
    assert_eq!(store.ask("DELETE", "/app/locks/a", &[], "").unwrap().status, 204);
    assert_eq!(engine.look(&held).await, Standing::Gone);
    assert!(token(&open_at(&store, "app").await.join_one(&claim("a", 2)).await) > first);
}

#[tokio::test]
#[ignore = "long: needs MinIO"]
async fn tokens_keep_rising_after_a_record_is_restored() {
    let store = minio();
    let engine = open_at(&store, "app").await;
    let lock = async |id| {
        let granted = token(&engine.join_one(&claim("a", id)).await);
        engine.release(&claim("a", id)).await;
        granted
    };
    lock(1).await;
    let backup = store.ask("GET", "/app/locks/a", &[], "").unwrap().ok().unwrap();
    let last = lock(2).await;
    store.ask("PUT", "/app/locks/a", &[], &backup).unwrap().ok().unwrap();
    assert!(lock(3).await > last);
}

#[tokio::test]
#[ignore = "long: needs MinIO"]
async fn nested_and_escaped_prefixes_are_separate_lock_spaces() {
    let store = minio();
    for (outer, inner) in [("", "locks"), ("a%20b+%C3%BC&%25=%3C", "a%20b+%C3%BC&%25=%3C/jobs")] {
        let (one, apart) = (open_at(&store, outer).await, open_at(&store, inner).await);
        belong_to_the_lock_space(&one, &apart).await;
        is_a_register_of_the_lock_space(&one, &open_at(&store, outer).await, &apart).await;
    }
}

/// These names could not be used as keys directly: stores normalize or refuse them, and MinIO hides the keys below an
/// existing one.
#[tokio::test]
#[ignore = "long: needs MinIO"]
async fn names_that_are_not_valid_keys_are_separate_locks() {
    let store = minio();
    let engine = open_at(&store, "app").await;
    let (plain, longest) = ("n".repeat(253), "ü".repeat(NAME_BYTES_MAX / 2));
    #[rustfmt::skip]
    let mut names = [
        "a", "A", "a/", "/a", "a/b", "a//b", "a/./b", "a/../b", "a\\b", "a b", "a+b", "a%20b", "a?b#c", "<a&b>", "..", "_probe",
        "xl.meta", "leasehold-setting", "🔒", &plain, &longest,
    ];
    names.sort_unstable();
    for (name, id) in names.into_iter().zip(1..) {
        token(&engine.join_one(&claim(name, id)).await);
    }
    assert_eq!(listed(&open_at(&store, "app").await, 100).await, names);
}

#[tokio::test]
#[ignore = "long: needs MinIO"]
async fn a_listing_continues_after_a_thousand_objects() {
    let store = minio();
    let engine = &open_at(&store, "app").await;
    let names: Vec<_> = (0..1010).map(|n| format!("lock-{n:04}")).collect();
    let hold = |(name, id): (&String, u128)| {
        let claim = claim(name, id);
        async move { assert!(matches!(engine.join_one(&claim).await, Standing::Held { .. })) }
    };
    stream::iter(names.iter().zip(1..)).for_each_concurrent(8, hold).await;
    engine.release(&claim(&names[0], 1)).await;
    assert_eq!(listed(engine, 2000).await, names[1..]);
}

#[tokio::test]
#[ignore = "long: needs MinIO"]
async fn another_programs_object_is_named_and_left_unchanged() {
    let store = minio();
    store.ask("PUT", "/app/locks/a", &[], "private").unwrap().ok().unwrap();
    let error = open_at(&store, "app").await.try_join(claim("a", 1)).await.unwrap_err();
    assert!(
        error.kind() == ErrorKind::Corrupt && error.to_string().contains("s3://leasehold/app/locks/a"),
        "{error:?}"
    );
    assert_eq!(store.ask("GET", "/app/locks/a", &[], "").unwrap().body, "private");
}

#[tokio::test]
#[ignore = "long: needs MinIO"]
async fn doctor_sees_versioning_and_lifecycle_rules() {
    let store = minio();
    let engine = open_at(&store, "app").await;
    let set_rule = |prefix: &str, actions: &str| {
        let rule = format!(
            "<Rule><ID>a</ID><Status>Enabled</Status><Filter><Prefix>{prefix}</Prefix></Filter>{actions}</Rule>"
        );
        let rules = format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>");
        // MinIO requires the header, but does not check it.
        store
            .ask("PUT", "?lifecycle=", &["Content-MD5: 1B2M2Y8AsgTpgAmY7PhCfg=="], &rules)
            .unwrap()
            .ok()
            .unwrap();
    };
    let expire = |days| format!("<Expiration><Days>{days}</Days></Expiration>");
    Findings::of_new(&engine).await.passes(&[
        "conditions",
        "replication",
        "eviction",
        "versioning",
        "rights",
        "clock",
    ]);

    set_rule("app/locks/", &expire(1));
    assert_finds(&engine, &[("eviction", Severity::Warning, "two days or more")]).await;
    set_rule("app/", &expire(2));
    let covered =
        [("eviction", Severity::Warning, "job records"), ("eviction", Severity::Warning, "token offsets")];
    assert_finds(&engine, &covered).await;
    set_rule("app/locks/", &expire(2));
    assert_finds(&engine, &[]).await;

    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    store.ask("PUT", "?versioning=", &[], enabled).unwrap().ok().unwrap();
    let noncurrent =
        "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>";
    set_rule("other/", noncurrent);
    assert_finds(&engine, &[("versioning", Severity::Warning, "noncurrent versions under `app/locks/`")])
        .await;
    set_rule("app/", noncurrent);
    assert_finds(&engine, &[]).await;
}

#[tokio::test]
#[ignore = "long: crash test"]
async fn acknowledged_locks_survive_a_crash() {
    let store = minio();
    let url = store.engine_url();
    holds_survive(&store, async || open(&url).await).await;
}
