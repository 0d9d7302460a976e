//! `leasehold token`, with a service that reloads the file.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use serde_json::{Value, json};

use super::{Service, create_token, eventually, ran};
use crate::support::{Ended, Running, World};

#[test]
fn a_running_service_follows_created_and_revoked_bearer_tokens() {
    let world = World::new();
    let mut service = Service::with_token(&world);
    let shop = create_token(&world, "shop --prefix stock/ --prefix carts/ --max-ttl 1h");
    let tester = std::mem::replace(&mut service.bearer, shop.clone());
    eventually(|| service.get("/v1/info").0 == 200);
    let (_, info) = service.get("/v1/info");
    assert_eq!(
        json!([info["principal"], info["rights"], info["prefixes"], info["max_ttl_ms"]]),
        json!(["shop", ["read", "lock"], ["stock/", "carts/"], 3_600_000])
    );
    let hold = service.hold("stock/42");
    assert_eq!(service.post("acquire", &json!({"name": "payments/1"})).0, 403);

    let (table, listed) = (
        ran(&world, "token list --tokens tokens.json").out,
        ran(&world, "token list --tokens tokens.json --json").out,
    );
    for part in ["tester", "read,lock,admin", "(all names)", "stock/, carts/", "1h"] {
        assert!(table.contains(part), "{part}: {table}");
    }
    for text in [&table, &listed, &world.read("tokens.json")] {
        assert!(!text.contains(&shop) && !text.contains(&tester), "{text}");
    }

    let listed: Value = serde_json::from_str(&listed).unwrap();
    let id = listed[1]["id"].as_str().unwrap();
    let revoked = ran(&world, &format!("token revoke {id} --tokens tokens.json"));
    assert_eq!(revoked.out, format!("revoked the bearer token {id} of `shop`\n"));
    eventually(|| service.post("renew", &hold).0 == 401);
    service.bearer = tester;
    assert_eq!(service.post("acquire", &json!({"name": "stock/42"})).0, 409);
    assert_eq!(ran(&world, "token revoke tester --tokens tokens.json").code(), 0);
    eventually(|| service.get("/v1/info").0 == 401);
}

#[test]
fn bad_arguments_change_nothing() {
    let world = World::new();
    create_token(&world, "tester");
    let before = world.read("tokens.json");
    for (line, part) in [
        ("create shop", "--tokens"),
        ("create '' --tokens tokens.json", "name"),
        ("create shop --tokens tokens.json --rights write", "read, lock, admin"),
        ("create shop --tokens tokens.json --max-ttl 0", "allows no lock"),
        ("create shop --tokens tokens.json --prefix ''", "a prefix is empty"),
        ("revoke shop --tokens tokens.json", "token list"),
        ("list --tokens missing.json", "missing.json"),
    ] {
        let ended = ran(&world, &format!("token {line}"));
        assert!(ended.code() == 64 && ended.out.is_empty() && ended.err.contains(part), "{line}: {ended:?}");
    }
    assert_eq!(world.read("tokens.json"), before);
}

fn create_into(world: &World, stdout: impl Into<Stdio>) -> Ended {
    let mut command = world.leasehold(&["token", "create", "shop", "--tokens", "tokens.json"]);
    command.stdout(stdout);
    Running::start(command).end()
}

#[test]
fn a_secret_that_is_redirected_into_a_file_is_private() {
    let world = World::new();
    // A file that is shared with only a group was prepared on purpose.
    for (before, after) in [(0o644, 0o600), (0o666, 0o600), (0o640, 0o640)] {
        let file = File::create(world.path("secret")).unwrap();
        file.set_permissions(Permissions::from_mode(before)).unwrap();
        assert_eq!(create_into(&world, file).code(), 0);
        assert_eq!(fs::metadata(world.path("secret")).unwrap().permissions().mode() & 0o777, after);
        let revoke = format!("token revoke {} --tokens tokens.json", world.read("secret"));
        assert_eq!(ran(&world, &revoke).code(), 0);
    }
}

#[test]
fn a_token_whose_secret_cannot_be_printed_is_not_stored() {
    let world = World::new();
    let full = File::options().write(true).open("/dev/full").unwrap();
    // Unlike a pipe, this stays closed even if another test's fork holds a copy of the reader.
    let (closed, reader) = std::os::unix::net::UnixStream::pair().unwrap();
    reader.shutdown(std::net::Shutdown::Read).unwrap();
    let read_only = File::open("/dev/null").unwrap();
    for stdout in [Stdio::from(full), std::os::fd::OwnedFd::from(closed).into(), read_only.into()] {
        let ended = create_into(&world, stdout);
        assert!(ended.code() == 73 && ended.err.contains("no bearer token was created"), "{ended:?}");
        assert_eq!(fs::read_dir(world.path("")).unwrap().count(), 0);
    }
}
