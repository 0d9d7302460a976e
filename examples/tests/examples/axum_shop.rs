//! A copy of examples/axum-shop, whose instances are killed and paused, and whose callers hang up.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use leasehold::{Client, IfFree, Query};
use leasehold_testkit::Worker;
use leasehold_testkit::events::{BOUND, until, within};
use leasehold_testkit::postgres::Postgres;
use nix::sys::signal::{Signal, kill};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::markdown::blocks;
use crate::{page, root};

const FILES: [&str; 3] = ["Cargo.toml", "src/main.rs", "src/tests.rs"];

fn source(file: &str) -> String {
    page(&format!("examples/axum-shop/{file}"))
}

#[test]
fn the_guide_quotes_the_shop() {
    let unindented = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let (shop, blocks) = (unindented(&FILES.map(source).concat()), blocks(&page("docs/axum.md")));
    assert!(!blocks.is_empty());
    for block in blocks {
        assert!(shop.contains(&unindented(&block.code)), "docs/axum.md:{} is not in the shop", block.line);
    }
}

#[tokio::test]
#[ignore = "long: compiles a project"]
async fn on_postgres() {
    let program = build();
    for timing in ["IMMEDIATE", "DEFERRED"] {
        an_order_outlives_its_caller_and_delays_the_shutdown(&program, timing).await;
    }
    it_never_oversells(&program).await;

    let unlocked = Site::start(&program, 2, "1").await;
    let sold = within("the sale ends", unlocked.customers().join_all()).await.concat().len();
    assert!(sold > 100, "without the lock it has sold {sold}");
}

/// Builds and lints a copy with the workspace's versions of the dependencies, and runs its own tests.
fn build() -> PathBuf {
    let copy = Path::new(env!("CARGO_TARGET_TMPDIR")).join("axum-shop");
    fs::create_dir_all(copy.join("src")).unwrap();
    for file in FILES {
        fs::write(copy.join(file), source(file).replace("../..", root().to_str().unwrap())).unwrap();
    }
    fs::write(copy.join("Cargo.lock"), page("Cargo.lock")).unwrap();
    // Hides the workspace's rules on clocks, which do not apply to an application.
    fs::write(copy.join("clippy.toml"), "").unwrap();
    let lints = [("RUSTC_WORKSPACE_WRAPPER", "clippy-driver"), ("RUSTFLAGS", "-D warnings")];
    for command in ["build", "test"] {
        let arguments = [command, "--quiet", "--all-targets", "--target-dir=target"];
        // Unlike `$CARGO`, rustup's proxy fixes the toolchain, so that a dependency's `rust-toolchain.toml` is ignored.
        assert!(
            Command::new("cargo").args(arguments).envs(lints).current_dir(&copy).status().unwrap().success()
        );
    }
    copy.join("target/debug/axum-shop")
}

/// Instances of the shop with their addresses, on a new database.
struct Site {
    instances: Vec<(Worker, String)>,
    locks: Client,
    server: Postgres,
}

impl Site {
    async fn start(program: &Path, count: usize, without_lock: &str) -> Self {
        let server = Postgres::start().unwrap();
        let mut command = Command::new(program);
        command
            .env("DATABASE_URL", server.url())
            .env("LISTEN", "127.0.0.1:0")
            .env("SHOP_WITHOUT_LOCK", without_lock);
        let mut instances: Vec<_> =
            (0..count).map(|_| (Worker::spawn(&mut command).unwrap(), String::new())).collect();
        for (worker, address) in &mut instances {
            *address = within("the shop listens", worker.line()).await.unwrap();
        }
        let locks = leasehold::connect(&format!("{}?schema=leasehold", server.url())).await.unwrap();
        Self { instances, locks, server }
    }

    fn number(&self, query: &str) -> u32 {
        self.server.sql(query).unwrap().parse().unwrap()
    }

    /// The instances in the kettle's queue, the holder first.
    async fn queue(&self) -> Vec<usize> {
        let name = "stock/kettle".parse().unwrap();
        let queue = self.locks.inspect(Query::exactly(&name)).await.unwrap().queue(&name);
        let of = |owner: &str| {
            self.instances.iter().position(|(worker, _)| owner.ends_with(&format!(":{}", worker.pid())))
        };
        queue.iter().flat_map(|queue| &queue.claims).filter_map(|claim| of(&claim.meta.owner)).collect()
    }

    /// Two for each instance. Each buys until the kettles or its instance are gone, and returns its confirmed orders.
    fn customers(&self) -> JoinSet<Vec<String>> {
        let buy = async |address: String| {
            let mut orders = Vec::new();
            while let Ok(stream) = order(&address).await {
                let response = response(stream).await;
                match response.split(' ').nth(1) {
                    Some("201") => orders.extend(response.lines().last().map(String::from)),
                    Some("409") => break,
                    _ => {}
                }
            }
            orders
        };
        self.instances.iter().chain(&self.instances).map(|(_, address)| buy(address.clone())).collect()
    }
}

async fn order(address: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    stream
        .write_all(b"POST /items/kettle/orders HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n")
        .await?;
    Ok(stream)
}

/// Empty if the connection breaks.
async fn response(mut stream: TcpStream) -> String {
    let mut text = String::new();
    within("the shop answers", stream.read_to_string(&mut text)).await.map(|_| text).unwrap_or_default()
}

/// Returns when the server has dropped the handler.
async fn hang_up(mut stream: TcpStream) {
    stream.shutdown().await.unwrap();
    assert_eq!(response(stream).await, "");
}

/// A trigger holds up the order of the last kettle: in its `INSERT`, or if it is deferred in its `COMMIT`.
async fn an_order_outlives_its_caller_and_delays_the_shutdown(program: &Path, timing: &str) {
    let mut site = Site::start(program, 2, "0").await;
    let trigger = format!(
        "UPDATE items SET stock = 1; CREATE TABLE gate ();
         CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS
             'BEGIN WHILE NOT EXISTS (TABLE gate) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NULL; END';
         CREATE CONSTRAINT TRIGGER slow AFTER INSERT ON orders INITIALLY {timing} FOR EACH ROW EXECUTE FUNCTION slow()"
    );
    site.server.sql(&trigger).unwrap();
    let first = order(&site.instances[0].1).await.unwrap();
    let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    until("the order is held up", async || site.number(sleeping) == 1).await;

    let impatient = order(&site.instances[1].1).await.unwrap();
    until("another caller waits", async || site.queue().await == [0, 1]).await;
    hang_up(impatient).await;
    until("it has left the queue", async || site.queue().await == [0]).await;

    hang_up(first).await;
    kill(site.instances[0].0.pid(), Signal::SIGTERM).unwrap();
    let mutex = site.locks.mutex("stock/kettle").unwrap();
    assert!(
        mutex.lock_within(Duration::from_secs(2)).await.if_free().unwrap().is_none(),
        "the lock is free under the order"
    );
    let second = order(&site.instances[1].1).await.unwrap();
    site.server.sql("INSERT INTO gate DEFAULT VALUES").unwrap();
    assert!(response(second).await.ends_with("sold out"));
    assert!(within("the instance exits", site.instances[0].0.ended()).await.unwrap().success());
    assert_eq!(site.number("SELECT count(*) FROM orders"), 1);
}

async fn it_never_oversells(program: &Path) {
    let site = Site::start(program, 4, "0").await;
    // Enough for the sale to outlast the faults.
    site.server.sql("UPDATE items SET stock = 100000").unwrap();
    let (customers, sold) = (site.customers(), || site.number("SELECT count(*) FROM orders"));
    for signal in [Signal::SIGSTOP, Signal::SIGKILL].repeat(2) {
        let (goal, mut queue) = (sold() + 5, Vec::new());
        until("the sale goes on", async || sold() > goal).await;
        until("an instance holds the lock", async || {
            queue = site.queue().await;
            !queue.is_empty()
        })
        .await;
        let (holder, _) = &site.instances[queue[0]];
        kill(holder.pid(), signal).unwrap();
        until("it has lost its claims", async || !site.queue().await.contains(&queue[0])).await;
        holder.resume().unwrap();
    }
    let guard = site.locks.mutex("stock/kettle").unwrap().lock_within(BOUND).await.unwrap();
    let stock = 100_000 - site.number("SELECT stock - 20 FROM items");
    site.server.sql("UPDATE items SET stock = 20").unwrap();
    guard.release().await.unwrap();

    let confirmed = within("the sale ends", customers.join_all()).await.concat();
    assert_eq!((sold(), site.number("SELECT stock FROM items")), (stock, 0));
    let stored = site.number(&format!("SELECT count(*) FROM orders WHERE id IN ({})", confirmed.join(",")));
    assert_eq!(stored as usize, confirmed.len());
}
