//! The reservations that 30b5a5e6 stored. Their mark is the same on every engine.

use leasehold::sqlite::{Config, Sqlite};
use leasehold::{Client, IfFree, Token};

use super::engines::{BOOT_ID, UPTIME, stopped};
use super::{copy, expected};

#[tokio::test]
async fn a_stored_reservation_excludes_others_until_its_token_ends_it() {
    let directory = copy("sqlite-reservations");
    let mut config = Config::new(directory.path().join("locks.db"));
    config.boot_id = Some(BOOT_ID.to_owned());
    let engine = Sqlite::open(config, stopped(UPTIME)).await.unwrap();
    let client = Client::builder(engine).env(stopped(UPTIME)).spawn().unwrap();
    let tokens = expected("sqlite-reservations");
    for name in ["plain", "with-payload"] {
        let (mutex, token) =
            (client.mutex(name).unwrap(), Token::new(tokens[name].as_u64().unwrap()).unwrap());
        assert!(mutex.try_lock().await.if_free().unwrap().is_none(), "{name}");
        assert!(mutex.end_reservation(token).await.unwrap(), "{name}");
        assert!(mutex.try_lock().await.unwrap().token() > token, "{name}");
    }
}
