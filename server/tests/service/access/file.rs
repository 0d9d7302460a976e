//! The tokens file.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::time::Duration;

use leasehold_server::tokens::{self, Grant};
use leasehold_server::{Config, Right};
use serde_json::json;

use super::{TokensFile, grant};

/// A file of format version 1, which later versions must read.
const VERSION_1: &str = r#"{
  "version": 1,
  "tokens": [
    {
      "name": "shop",
      "prefixes": ["shop/"],
      "rights": ["read", "lock"],
      "max_ttl_ms": 60000,
      "sha256": "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
    }
  ]
}"#;

#[test]
fn a_new_file_is_private_and_holds_no_secret() {
    let file = TokensFile::new();
    let secret = file.locker("shop");
    let digits = secret.strip_prefix("lht_").unwrap();
    assert_eq!(digits.len(), 64);
    assert_ne!(secret, file.locker("shop"));
    let text = fs::read_to_string(&file.path).unwrap();
    assert!(!text.contains(&digits[..16]) && !text.contains(&digits[48..]), "{text}");
    assert_eq!(fs::metadata(&file.path).unwrap().mode() & 0o777, 0o600);
}

#[test]
fn editing_preserves_owner_mode_and_symlink() {
    let file = TokensFile::new();
    let target = file.directory.path().join("target.json");
    fs::write(&target, "").unwrap();
    fs::set_permissions(&target, Permissions::from_mode(0o640)).unwrap();
    if nix::unistd::geteuid().is_root() {
        chown(&target, Some(1), Some(2)).unwrap();
    }
    symlink("target.json", &file.path).unwrap();
    let access = || fs::metadata(&target).map(|file| (file.uid(), file.gid(), file.mode())).unwrap();
    let before = access();
    file.locker("shop");
    assert_eq!(access(), before);
    assert_eq!(tokens::list(&target).unwrap().len(), 1);
    assert!(file.path.is_symlink());
}

#[test]
fn concurrent_edits_lose_no_token() {
    let file = TokensFile::new();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| [file.locker("a"), file.locker("b")]);
        }
    });
    assert_eq!(tokens::list(&file.path).unwrap().len(), 16);
}

#[test]
fn tokens_are_revoked_by_name_id_or_secret() {
    let file = TokensFile::new();
    let secrets = ["a", "b", "a", "c", "c"].map(|name| file.locker(name));
    let all = tokens::list(&file.path).unwrap();
    assert_eq!(tokens::revoke(&file.path, "a").unwrap(), [all[0].clone(), all[2].clone()]);
    assert_eq!(tokens::revoke(&file.path, &all[3].id).unwrap(), all[3..4]);
    assert_eq!(tokens::revoke(&file.path, &secrets[1]).unwrap(), all[1..2]);
    assert!(file.message(tokens::revoke(&file.path, "a")).contains("has the name or id `a`"));
    assert!(!file.message(tokens::revoke(&file.path, &secrets[1])).contains(&secrets[1]));
    assert_eq!(tokens::list(&file.path).unwrap(), all[4..]);
}

#[test]
fn version_1_parses_however_it_was_saved() {
    let file = TokensFile::new();
    let marked = format!("\u{feff}{}", VERSION_1.replace('\n', "\r\n"));
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [VERSION_1.into(), marked.into(), utf16] {
        fs::write(&file.path, bytes).unwrap();
        assert_eq!(
            json!(tokens::list(&file.path).unwrap()),
            json!([{"id": "ba7816bf8f01", "name": "shop", "prefixes": ["shop/"], "rights": ["read", "lock"], "max_ttl_ms": 60_000}])
        );
    }
}

#[test]
fn a_bad_file_is_refused_and_left_unchanged() {
    let file = TokensFile::new();
    let mut config = Config::default();
    config.tokens = Some(file.path.clone());
    let mut messages = vec![file.message(config.check())];
    let record = &VERSION_1[VERSION_1.rfind('{').unwrap()..=VERSION_1.find('}').unwrap()];
    for bytes in [
        Vec::from("\n"),
        b"{\0".into(),
        b"\x80".into(),
        vec![b' '; (4 << 20) + 1],
        format!("\"lht_{}\"", "a".repeat(64)).into(),
        VERSION_1[..60].into(),
        format!("# Managed by Ansible\n{VERSION_1}").into(),
        format!("{VERSION_1}\n/* end */").into(),
        VERSION_1.replace("60000,", "60000, // a minute").into(),
        VERSION_1.replace("\"shop\"", "“shop”").into(),
        VERSION_1.replace(": 1,", ":\u{a0}1,").into(),
        r#"{"version": 2, "principals": {}}"#.into(),
        VERSION_1.replace("max_ttl_ms", "max_ttl").into(),
        VERSION_1.replace("\"lock\"", "\"write\"").into(),
        VERSION_1.replace("ba78", "").into(),
        VERSION_1.replace("shop/", "").into(),
        VERSION_1.replace(record, &format!("{record},{record}")).into(),
    ] {
        fs::write(&file.path, &bytes).unwrap();
        messages.push(file.message(config.check()));
        assert!(
            tokens::create(&file.path, &grant("a", &[], &[Right::Lock]), Ok::<_, leasehold::Error>).is_err()
        );
        assert!(fs::read(&file.path).unwrap() == bytes);
    }
    messages.push(file.message(tokens::list(file.directory.path())));
    insta::assert_snapshot!(messages.join("\n"));
}

#[test]
fn a_bad_grant_is_refused() {
    let file = TokensFile::new();
    let lock = &[Right::Lock];
    let grants = [
        grant("", &[], lock),
        grant("a\nb", &[], lock),
        grant(&"a".repeat(65), &[], lock),
        grant(&format!("lht_{}", "a".repeat(64)), &[], lock),
        grant("a", &[""], lock),
        grant("a", &["shop/*"], lock),
        grant("a", &["shop\r"], lock),
        grant("a", &[], &[]),
        Grant { max_ttl: Some(Duration::from_micros(10)), ..grant("a", &[], lock) },
    ];
    let mut messages = grants.map(|grant| file.message(tokens::create(&file.path, &grant, Ok))).to_vec();
    messages.push(file.message("write".parse::<Right>()));
    messages.push(file.message(tokens::create(&file.path.join("tokens.json"), &grant("a", &[], lock), Ok)));
    assert!(!file.path.exists());
    insta::assert_snapshot!(messages.join("\n"));
}
