//! The records of a move that 05e0205 cut over: `orders/**` went from the engine `old`, whose tokens were an hour ahead of
//! the clock, to `new`.

use std::fs;

use leasehold::{ErrorKind, Name, Result, Standing};

use super::copy;
use super::engines::{UPTIME, newcomer, stopped, token};

/// The last token of the route, which `new` issued after the cut-over.
const LAST_TOKEN: u64 = 1_833_514_023_643_866;

/// Joins a lock through a configuration with this route.
async fn join(name: &Name, route: &str) -> Result<Standing> {
    let directory = copy("move");
    let path = directory.path().join("leasehold.toml");
    let engines = "engines = { old.url = 'sqlite:old.db', new.url = 'sqlite:new.db' }";
    fs::write(&path, format!("{engines}\n[[routes]]\npattern = 'orders/**'\n{route}")).unwrap();
    let engine = leasehold::open_on(&format!("config:{}", path.display()), stopped(UPTIME)).await.unwrap();
    engine.join(&[newcomer(name, 1)]).await.remove(0)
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
