//! Both versions with a `config:` file: moved routes, engine identities and route announcements.

use std::fs;

use serde_json::Value;

use super::fleet::{Fleet, MUTEX, ORDERS, is_full_featured};
use super::upgrades;

/// Both versions use the engine through a `config:` file. If a route can move to it, the released binary performs the
/// cut-over, and the current one is a step further: it must find the stored token offset.
pub(super) fn check(fleet: &mut Fleet, url: &str, info: &Value) {
    let stays = "engine = 'new'";
    let moves = "engine = 'old'\nmove = { phase = 'new', engine = 'new' }";
    let engines = format!("engines = {{ old.url = 'sqlite:old.db', new.url = '{url}' }}");
    for (file, route) in
        [("released.toml", if is_full_featured(info) { moves } else { stays }), ("current.toml", stays)]
    {
        fs::write(fleet.world.path(file), format!("{engines}\n[[routes]]\npattern = 'routed-*'\n{route}"))
            .unwrap();
    }
    fleet.urls = ["config:released.toml", "config:current.toml"].map(str::to_owned);
    for order in ORDERS {
        fleet.hands_over(order, &format!("routed-{:?}", order.0), [MUTEX, MUTEX], info);
    }
}

upgrades! {
    sqlite_renamed_engine: |_| renamed_engine(),
    sqlite_moves: moves,
    sqlite_announcements: |_| announcements(),
}

/// Each version accepts the other's announcement of the same homes, although its engine has another name there.
fn renamed_engine() {
    for (first, second) in ORDERS {
        let mut fleet = Fleet::new();
        fleet.urls = ["a", "b"].map(|name| {
            let engines =
                format!("engines = {{ common.url = 'sqlite:common.db', {name}.url = 'sqlite:jobs.db' }}");
            let file = format!("{engines}\nroutes = [{{ pattern = '**', engine = '{name}' }}]");
            fs::write(fleet.world.path(&format!("{name}.toml")), file).unwrap();
            format!("config:{name}.toml")
        });
        let mut holder = fleet.request(first, "job", &[]);
        holder.token();
        let ended = fleet.run(second, "other", &["--no-wait"], "true").end();
        assert_eq!(ended.code(), 0, "{second:?}: {ended:?}");
        holder.release();
    }
}

/// Each version begins a move that the other cuts over, and a rewrite by the released one keeps the engines' identities.
fn moves(mut fleet: Fleet) {
    let (mut last, mut identities) = (0, Vec::new());
    fleet.urls = ["config:move.toml"; 2].map(str::to_owned);
    for ((first, second), (from, to)) in ORDERS.into_iter().zip([("a", "b"), ("b", "a")]) {
        for (version, phase) in
            [(first, "both"), (second, "both"), (second, "new"), (first, "both"), (first, "new")]
        {
            let engines = "engines = { a.url = 'sqlite:a.db', b.url = 'sqlite:b.db' }";
            let route =
                format!("pattern = '**'\nengine = '{from}'\nmove = {{ phase = '{phase}', engine = '{to}' }}");
            fs::write(fleet.world.path("move.toml"), format!("{engines}\n[[routes]]\n{route}")).unwrap();
            let ended = fleet.run(version, "job", &[], "echo $LEASEHOLD_TOKEN").end();
            let token: u64 = ended.out.trim().parse().unwrap_or_else(|_| panic!("{ended:?}"));
            assert!(token > last, "{version:?} in {phase}: {token} after {last}");
            last = token;
        }
        let shown: Value =
            serde_json::from_str(&fleet.world.ran(&["--config", "move.toml", "move", "--json"]).out).unwrap();
        assert_eq!(shown["routes"][0]["stage"], "done");
        identities.push(
            shown["routes"][0]["engines"][usize::from(to == "b")]["identity"].as_str().unwrap().to_owned(),
        );
    }
    assert_eq!(identities[0], identities[1]);
}

/// Each version reads the routes that the other announces, and refuses a name that they place on different engines.
fn announcements() {
    for (first, second) in ORDERS {
        let mut fleet = Fleet::new();
        fleet.urls = ["a", "b"].map(|engine| {
            let engines = "engines = { a.url = 'sqlite:a.db', b.url = 'sqlite:b.db' }";
            let file = format!("{engines}\nroutes = [{{ pattern = '**', engine = '{engine}' }}]");
            fs::write(fleet.world.path(&format!("{engine}.toml")), file).unwrap();
            format!("config:{engine}.toml")
        });
        let mut holder = fleet.request(first, "job", &[]);
        holder.token();
        let ended = fleet.run(second, "job", &["--no-wait"], "true").end();
        assert!(ended.code() == 64 && ended.err.contains("routes disagree"), "{second:?}: {ended:?}");
        holder.release();
    }
}
