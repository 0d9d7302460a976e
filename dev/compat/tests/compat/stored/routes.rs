//! The records of a move that was cut over: `orders/**` went from the engine `old`, whose tokens were ahead of the clock, to
//! `new`. 05e0205 wrote the fixture `move`. Later fixtures also have the engines' identities.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use leasehold::tiers::{Config, MoveStage, RouteMove};
use leasehold::{Client, Env, ErrorKind, Name, Query, Result, UrlConnector};
use leasehold_core::Standing;
use leasehold_testkit::scratch;
use serde_json::{Value, json};

use super::engines::{UPTIME, newcomer, stopped, token};
use super::reservations::assert_reservation_continues;
use super::{copy, expected};

/// The last token of the route in the fixture `move`, which `new` issued after the cut-over.
const LAST_TOKEN: u64 = 1_833_514_023_643_866;

/// Writes a configuration file with these engines and this route for `orders/**`.
fn configure(directory: &Path, engines: &str, route: &str) -> PathBuf {
    let path = directory.join("leasehold.toml");
    fs::write(&path, format!("engines = {{ {engines} }}\n[[routes]]\npattern = 'orders/**'\n{route}"))
        .unwrap();
    path
}

fn route_of(file: &Path, env: Env) -> RouteMove {
    let connector = Arc::new(UrlConnector::new(env.clone()));
    RouteMove::all(&Config::load(file).unwrap(), connector, env).unwrap().remove(0)
}

async fn join_through(file: &Path, env: Env, name: &Name) -> Result<Standing> {
    let engine = leasehold::open_on(&format!("config:{}", file.display()), env).await.unwrap();
    engine.join(&[newcomer(name, 1)]).await.remove(0)
}

/// The new engine at `url` has its recorded identity and offset, and its tokens follow those of the old engine.
pub(super) async fn assert_route_continues(url: &str, env: Env, recorded: &Value) {
    let directory = scratch().unwrap();
    let file = configure(directory.path(), &format!("new.url = '{url}'"), "engine = 'new'");
    let state = route_of(&file, env.clone()).state("new").await.unwrap();
    let seen = json!({ "identity": state.identity, "state": state.state, "offset": state.offset });
    assert_eq!(seen, recorded["route"]);

    let (name, last) = (Name::new("orders/1").unwrap(), recorded["old_engine_token"].as_u64().unwrap());
    let next = token(join_through(&file, env, &name).await.unwrap(), &name);
    assert!(next > last, "`{name}`: token {next} after {last}");
}

/// Joins a lock through a configuration with this route, on the fixture `move`.
async fn join(name: &Name, route: &str) -> Result<Standing> {
    let directory = copy("move");
    let file = configure(directory.path(), "old.url = 'sqlite:old.db', new.url = 'sqlite:new.db'", route);
    join_through(&file, stopped(UPTIME), name).await
}

#[tokio::test]
async fn the_new_engine_keeps_its_token_offset() {
    let name = Name::new("orders/1").unwrap();
    for route in ["engine = 'new'", "engine = 'old'\nmove = { phase = 'both', engine = 'new' }"] {
        let next = token(join(&name, route).await.unwrap(), &name);
        assert!(next > LAST_TOKEN, "{route}: token {next} after {LAST_TOKEN}");
    }
}

#[tokio::test]
async fn the_old_engine_stays_retired() {
    let error = join(&Name::new("orders/1").unwrap(), "engine = 'old'").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
}

#[tokio::test]
async fn identities_tell_a_renamed_engine_from_another_with_its_name() {
    let directory = copy("sqlite-jobs");
    let stage = async |engines, to| {
        let route = format!("engine = 'old'\nmove = {{ phase = 'new', engine = '{to}' }}");
        route_of(&configure(directory.path(), engines, &route), stopped(UPTIME)).stage().await
    };
    let renamed = stage("old.url = 'sqlite:old.db', renamed.url = 'sqlite:new.db'", "renamed").await;
    assert_eq!(renamed.unwrap(), Some(MoveStage::Done));
    let error = stage("old.url = 'sqlite:old.db', new.url = 'sqlite:other.db'", "new").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
}

#[tokio::test]
async fn a_reservation_that_a_cut_over_has_copied_keeps_its_token() {
    let (directory, recorded) = (copy("move-reserved"), expected("move-reserved"));
    let file = configure(directory.path(), "new.url = 'sqlite:new.db'", "engine = 'new'");
    let env = stopped(UPTIME);
    let engine = leasehold::open_on(&format!("config:{}", file.display()), env.clone()).await.unwrap();
    let client = Client::builder_dyn(engine.clone()).env(env).spawn().unwrap();
    let name = Name::new("orders/1").unwrap();
    let queue = client.inspect(Query::exactly(&name)).await.unwrap().queue(&name).unwrap();
    let claim = &queue.claims[0];
    assert_eq!(
        json!([claim.token, &*claim.meta.owner, claim.meta.payload.as_deref()]),
        json!([recorded["token"], recorded["owner"], recorded["payload"]])
    );
    assert_reservation_continues(&*engine, &client, &queue).await;
}
