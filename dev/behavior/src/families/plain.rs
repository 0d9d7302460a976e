//! leasehold and plain clients exclude each other. A plain client follows the common SQL recipe: it inserts a row into
//! `distributed_locks` to lock, and deletes the row to unlock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use leasehold::{IfFree, Name, Query};
use leasehold_testkit::requests::hand_overs;

use super::{SECOND, TABLES, TTL};
use crate::servers::database::{Database, Own};
use crate::setup::Setup;
use crate::test::{Test, test};
use crate::verdict::{Verdict, ensure};

pub(super) fn tests() -> Vec<Test> {
    vec![
        test!("plain", holders_exclude_a_plain_client).on(TABLES),
        test!("plain", claims_wait_for_a_plain_client).on(TABLES),
        test!("plain", deleting_the_row_ends_the_hold).on(TABLES),
        test!("plain", a_handoff_updates_the_row).on(TABLES),
        test!("plain", rows_with_invalid_names_hide_no_others).on(TABLES),
        test!("plain", uncommitted_rows_block_no_other_locks).on(TABLES),
        test!("plain", mixed_clients_exclude_each_other).on(TABLES),
    ]
}

const INTO: &str = "INTO distributed_locks (lock_name, owner_id, expires_at)";

/// A plain client.
struct Plain<'a> {
    db: &'a Database,
    owner: &'a str,
}

impl Plain<'_> {
    /// Deletes expired rows, then tries to insert one that lasts for an hour. Returns whether it did.
    fn lock(&self, name: &str) -> Verdict<bool> {
        self.lock_for(name, "'1' HOUR")
    }

    fn lock_for(&self, name: &str, interval: &str) -> Verdict<bool> {
        self.changes("DELETE FROM distributed_locks WHERE expires_at < CURRENT_TIMESTAMP(6)")?;
        let row =
            format!("{INTO} VALUES ('{name}', '{}', CURRENT_TIMESTAMP(6) + INTERVAL {interval})", self.owner);
        self.changes(
            &self.db.dialect(format!("INSERT {row} ON CONFLICT DO NOTHING"), format!("INSERT IGNORE {row}")),
        )
    }

    /// Deletes its own row. Returns whether there was one.
    fn unlock(&self, name: &str) -> Verdict<bool> {
        self.changes(&format!(
            "DELETE FROM distributed_locks WHERE lock_name = '{name}' AND owner_id = '{}'",
            self.owner
        ))
    }

    /// Runs a statement, and returns whether it has changed one row.
    fn changes(&self, statement: &str) -> Verdict<bool> {
        let statement = format!("{statement}{}", self.db.dialect(" RETURNING 1", "; SELECT ROW_COUNT()"));
        loop {
            match self.db.query(&statement) {
                // On MariaDB, the recipe causes deadlocks and lock timeouts among its own clients.
                Err(error)
                    if ["ERROR 1213", "ERROR 1205"].iter().any(|code| error.to_string().contains(code)) => {}
                changed => return Ok(changed? == "1"),
            }
        }
    }
}

async fn holders_exclude_a_plain_client(setup: Setup) -> Verdict {
    let db = Database::create(&setup)?;
    let (probe, plain) = (setup.probe_at(&db.url).await?, Plain { db: &db, owner: "plain" });
    let (name, holder, next) = (setup.name("m"), probe.claim("m", TTL), probe.claim("m", TTL));
    probe.join(&holder).await?.held()?;
    ensure!(!plain.lock(&name)? && !plain.unlock(&name)?, "a plain client gets a held lock");
    probe.join(&next).await?.ahead()?;
    probe.leave(&holder).await?;
    ensure!(!plain.lock(&name)?, "a handoff leaves a gap");
    probe.leave(&next).await?;
    ensure!(plain.lock(&name)?, "a released lock is not free");

    let (name, permits) = (setup.name("s"), [probe.part("s", 1, 3), probe.part("s", 1, 3)]);
    for permit in &permits {
        probe.join(permit).await?.held()?;
    }
    probe.leave(&permits[0]).await?;
    ensure!(!plain.lock(&name)?, "a plain client gets a lock beside a permit");
    probe.leave(&permits[1]).await?;
    ensure!(plain.lock(&name)?, "a semaphore without holders is not free");
    Ok(())
}

async fn claims_wait_for_a_plain_client(setup: Setup) -> Verdict {
    let db = Database::create(&setup)?;
    let (client, plain) = (setup.client_at(&db.url, 10 * SECOND).await?, Plain { db: &db, owner: "plain" });
    let mutex = client.mutex("m")?;
    ensure!(plain.lock("m")?, "a new lock is not free");
    ensure!(mutex.try_lock().await.if_free()?.is_none(), "a claim gets a plain client's lock");
    let shown = client.inspect(Query::exactly(&Name::new("m")?)).await?;
    let holder = &shown.queues[0].claims[0];
    ensure!(holder.is_foreign() && &*holder.meta.owner == "plain", "the plain client is shown as {holder:?}");
    let waiter = tokio::spawn(async move { mutex.lock().await });
    ensure!(plain.unlock("m")?, "the plain client has lost its row");
    let guard = setup.within("the waiter gets the lock", waiter).await???;
    ensure!(!plain.lock("m")?, "a plain client gets a held lock");
    guard.release().await?;

    ensure!(plain.lock_for("m", "'0.001' SECOND")?, "a released lock is not free");
    let guard = setup.within("the expired row is taken over", client.mutex("m")?.lock()).await??;
    ensure!(!plain.unlock("m")?, "the expired row is still there");
    Ok(guard.release().await?)
}

async fn deleting_the_row_ends_the_hold(setup: Setup) -> Verdict {
    let db = Database::create(&setup)?;
    let (probe, plain) = (setup.probe_at(&db.url).await?, Plain { db: &db, owner: "plain" });
    let (name, claims) = (setup.name("m"), [(); 3].map(|()| probe.claim("m", TTL)));
    let first = probe.join(&claims[0]).await?.held()?;
    db.query("DELETE FROM distributed_locks")?;
    ensure!(plain.lock(&name)?, "a lock without a row is not free");
    probe.refresh(&claims[0]).await?.gone()?;
    ensure!(probe.join(&claims[1]).await?.ahead()? == 1, "the former holder is still counted");
    ensure!(plain.unlock(&name)?, "the plain client has lost its row");
    let second = probe.refresh(&claims[1]).await?.held()?;
    db.query("DELETE FROM distributed_locks")?;
    let third = probe.join(&claims[2]).await?.held()?;
    ensure!(first < second && second < third, "the tokens are {first}, {second} and {third}");
    probe.refresh(&claims[1]).await?.gone()
}

/// A plain client could get in between a `DELETE` and an `INSERT`.
async fn a_handoff_updates_the_row(setup: Setup) -> Verdict {
    let db = Database::create(&setup)?;
    let forbid_gaps = || {
        for change in ["INSERT", "DELETE"] {
            db.fail_each(change, db.dialect("P0001", "45000"), 1644).expect("the trigger is created");
        }
    };
    hand_overs(&*setup.probe_at(&db.url).await?.engine, forbid_gaps).await;
    let next = "leasehold:00000000000000000000000000000002";
    let owners = db.query("SELECT owner_id FROM distributed_locks ORDER BY lock_name")?;
    ensure!(owners.lines().eq([next, next, "leasehold:shared"]), "the owners are {owners}");
    Ok(())
}

/// leasehold has no locks with such names, and no page may end with one.
async fn rows_with_invalid_names_hide_no_others(setup: Setup) -> Verdict {
    let db = Database::create(&setup)?;
    let probe = setup.probe_at(&db.url).await?;
    let unstorable = db.dialect(
        ["repeat('d', 256)", "repeat('e', 256)", "repeat('g', 256)"],
        ["x'64ff'", "x'65ff'", "'g\t'"],
    );
    let names = ["''", "'a\t'", "'a\n'", "'b'", "'b\t'", "'c'", "'f'"].into_iter().chain(unstorable);
    let rows: Vec<_> = names.map(|name| format!("({name}, 'plain', NOW() + INTERVAL '1' HOUR)")).collect();
    db.query(&format!("INSERT {INTO} VALUES {}", rows.join(", ")))?;
    for limit in 1..=10 {
        let queues = probe.list("", limit).await?;
        ensure!(
            queues.iter().map(|queue| queue.name.as_str()).eq(["b", "c", "f"]),
            "pages of {limit} list {queues:?}"
        );
    }
    Ok(())
}

async fn uncommitted_rows_block_no_other_locks(setup: Setup) -> Verdict {
    let db = Arc::new(Database::create(&setup)?);
    let client = setup.client_at(&db.url, 600 * SECOND).await?;
    let names: Vec<_> = (0..20).map(|nth| format!("kept {nth}")).collect();
    let rows: Vec<_> =
        names.iter().map(|name| format!("('{name}', 'plain', NOW() + INTERVAL '1' HOUR)")).collect();
    let open = format!(
        "BEGIN; INSERT {INTO} VALUES {}; {}(300)",
        rows.join(", "),
        db.dialect("SELECT pg_sleep", "DO SLEEP")
    );
    let transaction = tokio::task::spawn_blocking({
        let db = Arc::clone(&db);
        move || db.query(&open)
    });
    let sleeper = db.dialect(
        "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'",
        "SELECT id FROM information_schema.processlist WHERE db = DATABASE() AND info = 'DO SLEEP(300)'",
    );
    setup.until("the rows are inserted", async || Ok(!db.query(sleeper)?.is_empty())).await?;

    let mut waiters = Vec::new();
    for name in &names {
        let mutex = client.mutex(name)?;
        waiters.push(tokio::spawn(async move { mutex.lock().await?.release().await }));
    }
    // Repeat this, because the first request may be sent before the waiters' joins.
    for nth in 0..12 {
        let free = client.mutex(&format!("free {}", nth % 10))?;
        setup.within("a free lock is acquired", free.lock()).await??.release().await?;
    }
    ensure!(
        waiters.iter().all(|waiter| !waiter.is_finished()),
        "a claim has not waited for an uncommitted row"
    );

    db.query(&format!("{}({})", db.dialect("SELECT pg_terminate_backend", "KILL "), db.query(sleeper)?))?;
    drop(transaction.await?);
    for waiter in waiters {
        setup.within("each waiter gets its lock", waiter).await???;
    }
    Ok(())
}

/// Critical sections that detect a second entrant. Successive acquisitions use them in rotation.
#[derive(Default)]
struct Sections([AtomicU32; 3]);

impl Sections {
    fn lock_name(&self, turn: usize) -> String {
        format!("name {}", turn % self.0.len())
    }

    fn pass(&self, turn: usize) -> Verdict {
        let inside = &self.0[turn % self.0.len()];
        ensure!(inside.fetch_add(1, Ordering::SeqCst) == 0, "two clients hold the lock");
        std::thread::yield_now();
        inside.fetch_sub(1, Ordering::SeqCst);
        Ok(())
    }
}

/// Four leasehold clients and three plain clients contend, and no leasehold client sees a deadlock error.
async fn mixed_clients_exclude_each_other(setup: Setup) -> Verdict {
    // A commit keeps its row locked until it is flushed, and a release that waits 500 ms for the row fails.
    let db = Arc::new(Database::start(&setup, Own::NoFsync)?);
    let (sections, mut tasks) = (Arc::new(Sections::default()), Vec::new());
    for nth in 0..4 {
        let (client, sections) = (setup.client_at(&db.url, TTL).await?, Arc::clone(&sections));
        tasks.push(tokio::spawn(async move {
            for turn in nth..nth + 40 {
                let guard = client.mutex(&sections.lock_name(turn))?.lock().await?;
                sections.pass(turn)?;
                guard.release().await?;
            }
            Verdict::Ok(())
        }));
    }
    for nth in 0..3 {
        let (db, sections) = (Arc::clone(&db), Arc::clone(&sections));
        tasks.push(tokio::task::spawn_blocking(move || {
            let plain = Plain { db: &db, owner: &format!("plain {nth}") };
            for turn in nth..nth + 10 {
                while !plain.lock(&sections.lock_name(turn))? {}
                sections.pass(turn)?;
                ensure!(plain.unlock(&sections.lock_name(turn))?, "the plain client has lost its row");
            }
            Ok(())
        }));
    }
    for task in tasks {
        setup.within("all clients finish", task).await???;
    }
    Ok(())
}
