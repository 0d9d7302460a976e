//! `leasehold token`, with a service that reloads the file.

use serde_json::{Value, json};

use super::{Service, create_token, eventually, ran};
use crate::support::World;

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
