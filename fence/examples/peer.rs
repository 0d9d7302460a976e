//! The Rust side of the Python package's tests.
//!
//! * `peer hold ENGINE NAME` waits for a mutex, prints its token, and releases it when standard input closes.
//! * `peer enter STORAGE SEQUENCER` enters the fence of a database or of the Redis key `stock`, and prints `entered` or `stale MARK`.

use std::io::{self, Write};

use leasehold_fence::sql::Table;
use leasehold_fence::{Error, Sequencer};

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

#[tokio::main(worker_threads = 1)]
async fn main() -> Outcome<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [verb, engine, name] if verb == "hold" => {
            let guard = leasehold::connect(engine).await?.mutex(name)?.lock().await?;
            writeln!(io::stdout(), "{}", guard.token())?;
            io::copy(&mut io::stdin(), &mut io::sink())?;
            guard.release().await?;
        }
        [verb, storage, who] if verb == "enter" => match enter(storage, who.parse()?).await? {
            Ok(()) => writeln!(io::stdout(), "entered")?,
            Err(mark) => writeln!(io::stdout(), "stale {mark}")?,
        },
        _ => return Err("usage: peer hold ENGINE NAME | peer enter STORAGE SEQUENCER".into()),
    }
    Ok(())
}

/// Enters and commits, or returns the mark that refused the token.
async fn enter(storage: &str, who: Sequencer) -> Outcome<Result<(), u64>> {
    match storage.split_once(':') {
        Some(("postgres", _)) => {
            let (mut client, connection) = tokio_postgres::connect(storage, tokio_postgres::NoTls).await?;
            tokio::spawn(connection);
            match Table::new().enter(who, client.transaction().await?).await {
                Ok(tx) => Ok(Ok(tx.commit().await?)),
                Err(error) => mark(error),
            }
        }
        Some(("mysql", _)) => {
            let mut connection = mysql_async::Conn::from_url(storage).await?;
            match Table::new().enter(who, connection.start_transaction(Default::default()).await?).await {
                Ok(tx) => Ok(Ok(tx.commit().await?)),
                Err(error) => mark(error),
            }
        }
        Some(("sqlite", path)) => {
            let mut connection = rusqlite::Connection::open(path)?;
            match Table::new().enter_blocking(who, connection.transaction()?) {
                Ok(tx) => Ok(Ok(tx.commit()?)),
                Err(error) => mark(error),
            }
        }
        _ => {
            let connection = redis::Client::open(storage)?.get_multiplexed_async_connection().await?;
            leasehold_fence::redis::enter(who, connection, "stock").await.map_or_else(mark, |_| Ok(Ok(())))
        }
    }
}

fn mark<E: std::error::Error + 'static>(error: Error<E>) -> Outcome<Result<(), u64>> {
    Ok(Err(error.stale().ok_or(error)?.seen))
}
