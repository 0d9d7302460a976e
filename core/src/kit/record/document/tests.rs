use super::*;
use crate::ClaimId;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// A document in format 1, which later versions of leasehold must still be able to read.
const STORED: &str = concat!(
    r#"{"leasehold":1,"name":"nightly","revision":"r","token":7,"capacity":2,"claims":["#,
    r#"{"id":"00000000000000000000000000000001","weight":2,"beat":3,"life_ms":30000,"since_ms":5,"owner":"a","#,
    r#""payload":"p","token":7,"at_least_ms":1000,"revoked":true,"seen":9},"#,
    r#"{"id":"00000000000000000000000000000002","weight":1,"beat":0,"life_ms":5000,"since_ms":6,"owner":"b"}]}"#
);

#[test]
fn a_document_is_written_as_it_was_read() {
    let (name, mut record) = decode("lock", "nightly", STORED.as_bytes()).unwrap();
    assert_eq!(record.claims.iter().map(|claim| claim.token).collect::<Vec<_>>(), [Token::new(7), None]);
    record.claims.insert(0, StoredClaim::foreign("other", "1", Duration::from_secs(1)));
    assert_eq!(encode(&name, &record), STORED);
}

#[test]
fn the_marks_are_optional_fields() {
    let released = STORED.replace(r#""revoked":true"#, r#""revoked":true,"released":true"#);
    let marked = STORED.replace(r#""seen":9"#, r#""seen":9,"margin":300"#);
    for (text, marks) in [(STORED, (false, None)), (&released, (true, None)), (&marked, (false, Some(300)))] {
        let (name, record) = decode("lock", "nightly", text.as_bytes()).unwrap();
        assert_eq!((record.claims[0].released, record.claims[0].margin), marks);
        assert_eq!(encode(&name, &record), text);
    }
}

#[test]
fn damaged_copied_and_newer_documents_are_refused() {
    let kind = |key, text: &str| decode("lock", key, text.as_bytes()).unwrap_err().kind();
    assert_eq!(kind("copy", STORED), ErrorKind::Corrupt);
    assert_eq!(kind("nightly", r#"{"leasehold":2}"#), ErrorKind::Unsupported);
    let damages = [
        (STORED, ""),
        (STORED, "{}"),
        (r#""token":7,"capacity""#, r#""token":6,"capacity""#),
        (r#""token":7,"capacity""#, r#""token":18446744073709551615,"capacity""#),
        (r#""weight":1"#, r#""weight":3"#),
        (r#""beat":0"#, r#""beat":18446744073709551615"#),
        ("00000001", "00000000"),
    ];
    for (from, to) in damages {
        assert_eq!(kind("nightly", &STORED.replace(from, to)), ErrorKind::Corrupt, "{to}");
    }
}

#[test]
fn size_is_an_upper_bound() {
    let claim = StoredClaim {
        id: ClaimId(1),
        weight: u32::MAX,
        beat: u64::MAX,
        life: Duration::from_secs(1 << 32),
        at_least: Duration::from_secs(1 << 32),
        token: Token::new(1 << 52),
        revoked: true,
        released: false,
        margin: Some(u32::MAX),
        since: u64::MAX,
        seen: Some(1 << 40),
        meta: Meta { owner: "\"\u{1}".into(), payload: Some("\n".into()) },
    };
    for count in [0, 1, 100] {
        let claims = vec![claim.clone(); count];
        let record = Record { revision: "0".repeat(32), token: u64::MAX, capacity: u32::MAX, claims };
        let bound = size(&name("\""), record.claims.iter().map(|claim| &claim.meta));
        assert!(encode(&name("\""), &record).len() <= bound, "{count} claims");
    }
}

#[test]
fn subdomains_keep_their_names_and_others_get_distinct_keys() {
    let lock = |text: &str| key(Kind::Lock, &name(text));
    assert_eq!(["kube-scheduler", "a.b-1"].map(lock), ["kube-scheduler", "a.b-1"]);
    assert_eq!(lock("Orders/42"), "orders-42-290affee6f174f12d324ec515106d1a8");
    assert_eq!(key(Kind::Job, &name("nightly")), "job-nightly-9a8e621642f0ea27629ffdc22d736f86");
    let others =
        ["a/b", "a//b", "A/b", "-a", "a..b", "ü", "leasehold-setting", &"a".repeat(254), &lock("a/b")];
    let mut keys = std::collections::BTreeSet::from([key(Kind::Setting, &name("any"))]);
    for text in others {
        assert_ne!(lock(text), text);
        assert!(keys.insert(lock(text)) && keys.insert(key(Kind::Job, &name(text))), "{text}");
    }
}
