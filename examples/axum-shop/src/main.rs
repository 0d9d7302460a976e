//! A shop that never sells more than it has, even if its callers hang up, or its instances crash or stall.

#[cfg(test)]
mod tests;

use std::env;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use leasehold::job::{Calendar, Ran};
use leasehold::tracing::Tracing;
use leasehold::{Client, ErrorKind, Job, Mode, Outcome};
use leasehold_fence::Sequencer;
use leasehold_fence::sql::{Dialect, Table, schema};
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection, PgPool};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

const WAIT: Duration = Duration::from_secs(15);
const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS items (name text PRIMARY KEY, stock int NOT NULL);
    CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, item text NOT NULL);
    INSERT INTO items VALUES ('kettle', 100) ON CONFLICT DO NOTHING";

#[derive(Clone)]
struct Shop {
    locks: Client,
    pool: PgPool,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let options: PgConnectOptions = env::var("DATABASE_URL")?.parse()?;
    let url = format!("{}&schema=leasehold", options.to_url_lossy());
    let locks = leasehold::connect(&url).add_observer(Tracing::new()).await?;
    // The next holder waits at the fence for a stalled transaction, until the server ends it.
    let limits = [("idle_in_transaction_session_timeout", "10s"), ("statement_timeout", "30s")];
    let pool = PgPool::connect_with(options.options(limits)).await?;

    let shop = Shop { locks: locks.clone(), pool: pool.clone() };
    create_tables(&shop).await?;
    let is_unlocked = env::var("SHOP_WITHOUT_LOCK").is_ok_and(|value| value == "1");
    let handler = if is_unlocked { post(order_without_lock) } else { post(order) };
    let app = Router::new().route("/items/{name}/orders", handler).with_state(shop);
    let mut terminate = signal(SignalKind::terminate())?;
    let listener = TcpListener::bind(env::var("LISTEN").as_deref().unwrap_or("127.0.0.1:8000")).await?;
    println!("{}", listener.local_addr()?);

    let report = locks.job("report")?.schedule(Calendar::new("0 3 * * *", Some("UTC"))?).polling();
    let reports = tokio::spawn(report_daily(report, pool));

    axum::serve(listener, app).with_graceful_shutdown(async move { _ = terminate.recv().await }).await?;
    reports.abort();
    locks.shutdown_when_idle(Duration::from_secs(20)).await?;

    Ok(())
}

/// The instances start together, and PostgreSQL fails if two create the same table.
async fn create_tables(shop: &Shop) -> Result<(), ShopError> {
    let create = async |_| {
        let marks = schema::table(Dialect::Postgres, &Table::new());
        sqlx::raw_sql(AssertSqlSafe(format!("{TABLES}; {marks}"))).execute(&shop.pool).await?;
        Ok(())
    };
    shop.locks.mutex("schema")?.run_within(Duration::from_secs(60), create).await
}

type Receipt = (StatusCode, String);

async fn order(State(shop): State<Shop>, Path(name): Path<String>) -> Result<Receipt, ShopError> {
    let mutex = shop.locks.mutex(&format!("stock/{name}"))?.ttl(Duration::from_secs(5));
    let work = async move |lease| {
        let holder = Sequencer::from_lease(&lease, Mode::Exclusive);
        let mut tx = Table::new().enter(holder, shop.pool.begin().await?).await?.into_inner();
        let receipt = sell(&mut tx, &name).await?;
        tx.commit().await?;
        Ok(receipt)
    };
    mutex.run_detached(WAIT, work).await
}

async fn order_without_lock(
    State(shop): State<Shop>,
    Path(name): Path<String>,
) -> Result<Receipt, ShopError> {
    let mut tx = shop.pool.begin().await?;
    let receipt = sell(&mut tx, &name).await?;
    tx.commit().await?;
    Ok(receipt)
}

async fn sell(db: &mut PgConnection, name: &str) -> Result<Receipt, ShopError> {
    let read = sqlx::query_scalar("SELECT stock FROM items WHERE name = $1").bind(name);
    let stock: i32 = read.fetch_optional(&mut *db).await?.ok_or(ShopError::NoSuchItem)?;
    if stock == 0 {
        return Err(ShopError::SoldOut);
    }
    tokio::time::sleep(Duration::from_millis(20)).await; // Stands for a call to another service.
    let write = sqlx::query("UPDATE items SET stock = $2 WHERE name = $1").bind(name).bind(stock - 1);
    write.execute(&mut *db).await?;
    let insert = sqlx::query_scalar("INSERT INTO orders (item) VALUES ($1) RETURNING id").bind(name);
    let id: i32 = insert.fetch_one(db).await?;
    Ok((StatusCode::CREATED, id.to_string()))
}

async fn report_daily(job: Job, pool: PgPool) {
    loop {
        let count = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM orders");
        match job.run(|_| count.fetch_one(&pool)).await {
            Ok(Ran::Here { output: Ok(orders), .. }) => tracing::info!(orders, "daily report"),
            Ok(Ran::Here { output: Err(error), .. }) => tracing::warn!("the report has failed: {error}"),
            Err(error) => tracing::warn!("the report's lock has failed: {error}"),
            Ok(Ran::Elsewhere(_) | Ran::Busy) => {}
        }
        tokio::time::sleep(Duration::from_secs(60)).await;
    }
}

#[derive(Debug, thiserror::Error)]
enum ShopError {
    #[error("no such item")]
    NoSuchItem,
    #[error("sold out")]
    SoldOut,
    #[error(transparent)]
    Lock(#[from] leasehold::Error),
    #[error(transparent)]
    Fence(#[from] leasehold_fence::Error<sqlx::Error>),
    #[error(transparent)]
    Database(#[from] sqlx::Error),
}

impl IntoResponse for ShopError {
    fn into_response(self) -> Response {
        let missing = (StatusCode::NOT_FOUND, "no such item");
        let retry = (StatusCode::SERVICE_UNAVAILABLE, "nothing was ordered; try again");
        let unknown = (StatusCode::INTERNAL_SERVER_ERROR, "check your orders before you try again");
        let response = match &self {
            Self::NoSuchItem => missing,
            Self::SoldOut => (StatusCode::CONFLICT, "sold out"),
            Self::Lock(error) => match (error.kind(), error.outcome()) {
                (ErrorKind::InvalidInput, _) => missing,
                // The fence has kept the committed order correct.
                (ErrorKind::Lost, Outcome::Applied) => (StatusCode::ACCEPTED, "ordered; do not repeat it"),
                (ErrorKind::Lost | ErrorKind::Closed, Outcome::Unknown) => unknown,
                _ => retry,
            },
            Self::Fence(_) => retry,
            Self::Database(_) => unknown,
        };
        if response.0.is_server_error() {
            tracing::warn!("an order has failed: {self}");
        }
        response.into_response()
    }
}
