//! Other programs that lock the same names, and other leasehold clients.

use futures_util::StreamExt;
use leasehold_core::engine::Query;
use leasehold_core::{Engine, Manner, Name, Standing};
use leasehold_testkit::mariadb::MariaDb as Server;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Opts, OptsBuilder};

use super::*;
use crate::support::{ahead, claim, key, token};

/// A connection of a program that does not use leasehold.
async fn plain_connection(server: &Server) -> Conn {
    let opts = OptsBuilder::from_opts(Opts::from_url(&server.url()).unwrap()).prefer_socket(false);
    Conn::new(opts).await.unwrap()
}

async fn query_int(conn: &mut Conn, sql: &str) -> Option<i64> {
    conn.query_first::<Option<i64>, _>(sql).await.unwrap().unwrap()
}

#[tokio::test]
async fn plain_get_lock_and_leasehold_exclude_each_other() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    let mut theirs = plain_connection(&server).await;
    for name in ["m", "inventory/42", "it's \"quoted\" \\ %s"] {
        let literal = name.replace('\\', "\\\\").replace('\'', "''");
        let take = format!("SELECT GET_LOCK('{literal}', 0)");
        let free = format!("SELECT RELEASE_LOCK('{literal}')");
        assert_eq!(query_int(&mut theirs, &take).await, Some(1));
        assert_eq!(ahead(&engine.join_one(claim(name, 1)).await), 1);
        // The engine notifies the waiter when it is granted the lock, without a refresh.
        let mut hints = engine.watch(&key(name, 1));
        waiting(&server, "1").await;
        assert_eq!(query_int(&mut theirs, &free).await, Some(1));
        within("we are told", hints.next()).await;
        token(&engine.look(&key(name, 1)).await);
        assert_eq!(query_int(&mut theirs, &take).await, Some(0), "{name} is ours");
        engine.release(&key(name, 1)).await;
        assert_eq!(query_int(&mut theirs, &take).await, Some(1));
        assert_eq!(query_int(&mut theirs, &free).await, Some(1));
        // A lock that was acquired without waiting excludes the other program too.
        token(&engine.join_one(claim(name, 2)).await);
        assert_eq!(query_int(&mut theirs, &take).await, Some(0), "{name} is ours");
        engine.release(&key(name, 2)).await;
    }
}

#[tokio::test]
async fn a_plain_waiter_goes_before_the_clients_next_task() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    let mut theirs = plain_connection(&server).await;
    token(&engine.join_one(claim("m", 1)).await);
    let waits = tokio::spawn(async move {
        let got = query_int(&mut theirs, "SELECT GET_LOCK('m', 60)").await;
        (theirs, got)
    });
    waiting(&server, "1").await;
    ahead(&engine.join_one(claim("m", 2)).await);
    engine.release(&key("m", 1)).await;
    let (mut theirs, got) = within("it gets it", waits).await.unwrap();
    assert_eq!(got, Some(1));
    ahead(&engine.look(&key("m", 2)).await);
    assert_eq!(query_int(&mut theirs, "SELECT RELEASE_LOCK('m')").await, Some(1));
    within("it is ours again", async {
        while !matches!(engine.look(&key("m", 2)).await, Standing::Held { .. }) {}
    })
    .await;
}

#[tokio::test]
async fn many_locks_are_held_by_one_connection_and_each_excludes() {
    let server = Server::start().unwrap();
    let (one, two) = (open(&url(&server)).await, open(&url(&server)).await);
    let name = |n: u128| format!("lock {n}");
    let claims: Vec<_> = (0..500).map(|n| claim(&name(n), 1000 + n)).collect();
    let mut last = None;
    for standing in one.join(&claims).await {
        let token = token(&standing.unwrap());
        assert!(last.replace(token).is_none_or(|last| last < token));
    }
    let sessions = "SELECT COUNT(*) FROM information_schema.processlist WHERE command <> 'Daemon' AND id <> CONNECTION_ID()";
    until_query(&server, sessions, "2").await;
    for n in 0..500 {
        ahead(&two.join_one(claim(&name(n), 2000 + n)).await);
        // The client that holds the lock must queue too, although the server would let its session lock it again.
        ahead(&one.join_one(claim(&name(n), 3000 + n)).await);
    }
}

#[tokio::test]
async fn locks_of_other_sessions_are_listed_and_can_be_evicted() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    // A short TTL makes this client renew soon, which is one way for it to learn that its session has ended.
    let other = Client::builder(open(&url(&server)).await).ttl(10 * SECOND).spawn().unwrap();
    let mut theirs = plain_connection(&server).await;
    assert_eq!(query_int(&mut theirs, "SELECT GET_LOCK('jobs/theirs', 0)").await, Some(1));
    let guard = other.mutex("jobs/ours").unwrap().lock().await.unwrap();
    let listed = async || {
        let page =
            engine.inspect(Query { prefix: "jobs/".into(), after: None, limit: 9 }, None).await.unwrap();
        page.queues.into_iter().map(|queue| (queue.name.to_string(), queue.claims[0].id)).collect::<Vec<_>>()
    };
    let listed = listed().await;
    assert_eq!(
        listed.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(),
        ["jobs/ours", "jobs/theirs"]
    );
    for ((name, holder), id) in listed.iter().zip(1..) {
        ahead(&engine.join_one(claim(name, id)).await);
        let mut hints = engine.watch(&key(name, id));
        waiting(&server, "1").await;
        engine.try_leave(&key(name, holder.0), Manner::Evict).await.unwrap();
        within("its session is ended", hints.next()).await;
        token(&engine.look(&key(name, id)).await);
    }
    within("it is lost", guard.lost()).await;
}

#[tokio::test]
async fn a_lock_with_the_longest_name_can_be_evicted() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    let other = Client::builder(open(&url(&server)).await).ttl(10 * SECOND).spawn().unwrap();
    let name = Name::new(&"n".repeat(255)).unwrap();
    let guard = other.mutex(name.as_str()).unwrap().lock().await.unwrap();
    let shown = engine.inspect(Query::exactly(&name), None).await.unwrap();
    let holder = shown.queues[0].claims[0].id;
    engine.try_leave(&key(name.as_str(), holder.0), Manner::Evict).await.unwrap();
    within("it is lost", guard.lost()).await;
}

#[tokio::test]
async fn names_that_the_server_would_confuse_are_distinct_locks() {
    let server = Server::start().unwrap();
    let (one, two) = (open(&url(&server)).await, open(&url(&server)).await);
    let long = "n".repeat(255);
    let longer = format!("{}m", &long[1..]);
    for (nth, name) in ["a", "A", "á", "a ", "ä", "a\u{308}", &long, &longer].into_iter().enumerate() {
        let id = nth as u128 + 1;
        token(&one.join_one(claim(name, id)).await);
        ahead(&two.join_one(claim(name, 100 + id)).await);
    }
}

#[tokio::test]
async fn inspecting_a_name_shows_its_holder_in_another_session() {
    let server = Server::start().unwrap();
    let (one, two) = (open(&url(&server)).await, open(&url(&server)).await);
    token(&one.join_one(claim("m", 1)).await);
    let shown = two.inspect(Query::exactly(&Name::new("m").unwrap()), None).await.unwrap();
    assert!(shown.queues[0].claims[0].is_foreign());
    assert!(shown.queues[0].claims[0].meta.owner.starts_with("connection "), "{shown:?}");
    let all = |engine: GetLock| async move {
        let page =
            engine.inspect(Query { prefix: String::new(), after: None, limit: 10 }, None).await.unwrap();
        page.queues.into_iter().map(|queue| (queue.name.to_string(), queue.claims.len())).collect::<Vec<_>>()
    };
    assert_eq!(all(two).await, [("m".to_owned(), 1)]);
    assert_eq!(all(one).await, [("m".to_owned(), 1)]);
}
