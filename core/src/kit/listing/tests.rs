use std::future::{pending, ready};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;

use super::*;
use crate::Engine;
use crate::clock::manual::ManualClock;
use crate::kit::wrapper;
use crate::listing::kept::KEPT_BYTES_MAX;
use crate::mark::Mark;
use crate::util::Work;
use crate::{Env, Error, ErrorKind, Memory};

/// A server whose scans are counted.
struct Server {
    names: Vec<Name>,
    scans: AtomicUsize,
}

fn server(count: usize, width: usize) -> Arc<Server> {
    let names = (0..count).map(|n| Name::new(&format!("{n:0width$}")).unwrap()).collect();
    Arc::new(Server { names, scans: AtomicUsize::new(0) })
}

fn page(server: &Arc<Server>, handle: &ListingHandle, query: &Query) -> (Vec<Name>, Option<Name>) {
    let scan = async {
        server.scans.fetch_add(1, Ordering::Relaxed);
        let matches =
            |name: &&Name| name.as_str().starts_with(&query.prefix) && Some(*name) > query.after.as_ref();
        Ok(server.names.iter().filter(matches).cloned().collect())
    };
    kept_names(handle, server, query, query.limit, scan).now_or_never().unwrap().unwrap()
}

fn list(server: &Arc<Server>, handle: &ListingHandle, mut query: Query) -> Vec<Name> {
    let mut all = Vec::new();
    loop {
        let (names, next) = page(server, handle, &query);
        all.extend(names);
        let Some(next) = next else { return all };
        query.after = Some(next);
    }
}

fn pages_of(limit: usize) -> Query {
    Query { limit, ..Query::default() }
}

#[test]
fn each_listing_scans_each_server_once() {
    let (one, other, handle) = (server(100, 2), server(30, 3), ListingHandle::new());
    for server in [&one, &other, &one] {
        assert_eq!(list(server, &handle, pages_of(7)), server.names);
        assert_eq!(server.scans.load(Ordering::Relaxed), 1);
    }
    list(&one, &ListingHandle::new(), pages_of(7));
    assert_eq!(one.scans.load(Ordering::Relaxed), 2);
}

#[test]
fn a_scan_serves_no_query_that_it_does_not_cover() {
    let (server, handle) = (server(100, 2), ListingHandle::new());
    let later = Query { after: Some(server.names[49].clone()), ..pages_of(7) };
    assert_eq!(list(&server, &handle, later), server.names[50..]);
    assert_eq!(list(&server, &handle, pages_of(7)), server.names);
    assert_eq!(list(&server, &handle, Query { prefix: "1".into(), ..pages_of(7) }), server.names[10..20]);
    assert_eq!(list(&server, &handle, pages_of(7)), server.names);
}

#[test]
fn a_listing_larger_than_the_limit_scans_again_and_is_complete() {
    let (server, handle) = (server(KEPT_BYTES_MAX / 200, 255), ListingHandle::new());
    page(&server, &handle, &pages_of(10_000));
    assert!(handle.bytes() <= KEPT_BYTES_MAX + 1024);
    assert!(list(&server, &handle, pages_of(10_000)) == server.names);
    assert_eq!(server.scans.load(Ordering::Relaxed), 2);
}

#[test]
fn a_query_for_one_lock_does_not_scan() {
    let (server, name) = (server(100, 2), Name::new("1").unwrap());
    assert_eq!(
        page(&server, &ListingHandle::new(), &Query::exactly(&name)),
        (vec![name.clone()], Some(name))
    );
    assert_eq!(server.scans.load(Ordering::Relaxed), 0);
}

/// An engine whose reads can hang.
#[derive(Debug)]
struct Hanging(Memory, AtomicBool);

impl Hanging {
    fn new(hangs: bool) -> Self {
        Self(Memory::new(Env::system()), AtomicBool::new(hangs))
    }
}

impl wrapper::Wrapper for Hanging {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        if self.1.load(Ordering::Relaxed) { Box::pin(pending()) } else { self.0.inspect(query, handle) }
    }
}

#[test]
fn a_listing_does_not_bypass_a_wrappers_inspect() {
    for hangs in [true, false] {
        let page = Hanging::new(hangs).inspect(pages_of(10), Some(&ListingHandle::new()));
        assert_eq!(page.now_or_never().is_none(), hangs);
    }
}

/// Awaits `page` with a timeout of 4 s. Returns the seconds until it has ended, and whether its error blames only the listing.
fn failure(engine: &Hanging, page: impl Future<Output = Result<()>>) -> (u64, Option<bool>) {
    let clock = ManualClock::default();
    let mut listing = pin!(await_listing(engine, &clock, Duration::from_secs(4), page));
    for seconds in 0.. {
        if let Some(result) = listing.as_mut().now_or_never() {
            return (seconds, result.map(|result| result.unwrap_err().has_mark(Mark::OnlyListingFailed)));
        }
        clock.advance(Duration::from_secs(1));
    }
    unreachable!()
}

#[test]
fn a_slow_listing_gets_more_time_only_while_the_engine_answers() {
    assert_eq!(failure(&Hanging::new(true), pending()), (4, None));
    assert_eq!(failure(&Hanging::new(false), pending()), (60, Some(true)));
}

#[test]
fn a_failed_listing_says_whether_the_engine_answers() {
    for hangs in [true, false] {
        let failed = ready(Err(Error::new(ErrorKind::Unavailable, "inspect", "timeout")));
        assert_eq!(failure(&Hanging::new(hangs), failed).1, Some(!hangs));
    }
}
