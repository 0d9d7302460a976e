//! URLs that are refused before anything is sent.

use leasehold_core::ErrorKind;
use leasehold_core::url::EngineUrl;
use leasehold_s3::Config;

use crate::mock::Mock;
use crate::try_open;

#[tokio::test]
async fn bad_urls_get_a_remedy_and_never_show_the_secret() {
    let mock = Mock::start();
    let long = format!("key:hunter2@locks/{}?", "p".repeat(701));
    for (rest, words) in [
        ("key:hunter2@?", "s3://BUCKET/PREFIX"),
        ("key:hunter2@localhost:9000/locks?", "?endpoint=http://HOST:PORT"),
        ("key:hunter2@locks--use1-az4--x-s3?", "general purpose bucket"),
        ("hunter2@locks?", "KEY:SECRET@BUCKET"),
        ("key:hunter2@locks/a//b?", "empty part"),
        ("key:hunter2@locks/a/../b?", "`..`"),
        ("key:hunter2@locks/a%0Ab?", "control character"),
        (&long, "700 bytes"),
        ("key:hunter2@locks?addressing_style=host&", "addressing_style=virtual"),
        ("key:hunter2@locks?addressing_style=virtual&", "host name"),
        ("key:hunter2@locks?profile=other&", "both a key and `profile`"),
        ("key:hunter2@locks?poll=1ms&", "poll=10ms"),
        ("key:hunter2@locks?takeover_margin=1ms&", "takeover_margin=1s"),
        ("key:hunter2@locks?regoin=x&", "`region`"),
    ] {
        let error =
            try_open(&format!("s3://{rest}endpoint=http://{}", mock.server.addr())).await.unwrap_err();
        let text = format!("{error:?}");
        assert!(error.kind() == ErrorKind::InvalidInput && text.contains(words), "{rest}: {text}");
        assert!(!text.contains("hunter2"), "{text}");
    }
    assert_eq!(mock.requests(), [""; 0]);
}

#[test]
fn slashes_are_allowed_in_secrets_and_after_prefixes() {
    let config = Config::from_url(EngineUrl::parse("s3://key:se/cr+et@locks/a%40b/c/").unwrap()).unwrap();
    assert_eq!((&*config.bucket, &*config.prefix), ("locks", "a@b/c"));
    assert_eq!(config.login, Some(("key".into(), "se/cr+et".into())));
    assert!(!format!("{config:?}").contains("cr+et"));
}
