use leasehold::{ClaimId, Error, ErrorKind, Meta, Name, QueueView, Token};
use leasehold_core::mark::Mark;

use super::*;

const NOW: Moment = Moment::from_nanos(100_000_000_000);

/// A lock whose claims are given as owner and age in seconds. The first `holders` of them hold it.
fn view(name: &str, holders: usize, claims: &[(&str, u64)]) -> View {
    let claim = |(at, &(owner, seconds)): (usize, &(&str, u64))| ClaimView {
        id: ClaimId(1),
        weight: 1,
        token: Token::new(7).filter(|_| at < holders),
        age: Duration::from_secs(seconds),
        ttl_left: Duration::ZERO,
        revoked: false,
        minimum_hold: false,
        is_overdue: false,
        meta: Meta { owner: owner.into(), payload: None },
    };
    let claims = claims.iter().enumerate().map(claim).collect();
    QueueView { name: Name::new(name).unwrap(), capacity: holders as u32, claims }.into()
}

fn poll(tier: Option<&str>, result: Option<Result<Vec<View>, Error>>) -> Poll {
    Poll { tier: tier.map(Into::into), result: result.map(|result| result.map_err(Into::into)), next: NOW }
}

fn failed(message: &str) -> Error {
    Error::new(ErrorKind::Unavailable, "inspect", message)
}

fn engine(views: Vec<View>) -> Vec<Poll> {
    vec![poll(None, Some(Ok(views)))]
}

fn lines(polls: Vec<Poll>, width: u16, height: u16) -> Vec<String> {
    let state = State { polls, engine: "redis at h".into(), own_queues: false };
    Frame { prefix: "", every: Duration::from_secs(1), state: &state, now: NOW }.lines(width, height)
}

fn shop() -> Vec<View> {
    vec![
        view("backup", 1, &[("db-1:77", 4000)]),
        view("cart/7", 1, &[("web-1:10", 3), ("web-2:11", 2)]),
        view("export", 2, &[("job-1:5", 200), ("job-2:6", 100), ("job-3:7", 90)]),
        view("inventory/eu/42", 1, &[("web-1:10", 9), ("web-2:11", 8), ("web-3:12", 1)]),
    ]
}

#[test]
fn the_most_contended_lock_comes_first() {
    insta::assert_snapshot!(
        [120, 80, 45].map(|width| lines(engine(shop()), width, 24).join("\n")).join("\n\n")
    );
}

#[test]
fn tiers_that_are_down_or_slow_are_named() {
    let on = |tier: &str, view| View { tier: Some(tier.into()), ..view };
    let polls = vec![
        poll(Some("asia"), None),
        poll(Some("eu"), Some(Ok(vec![on("eu", shop().remove(3))]))),
        Poll {
            next: NOW - Duration::from_secs(5),
            ..poll(Some("global"), Some(Ok(vec![on("global", shop().remove(0))])))
        },
        poll(Some("us"), Some(Err(failed("cannot connect\n  caused by: connection refused")))),
    ];
    insta::assert_snapshot!(lines(polls, 100, 24).join("\n"));
}

#[test]
fn an_outage_is_not_shown_as_no_locks() {
    assert_eq!(lines(engine(vec![]), 80, 24)[1], "nothing is locked on redis at h");
    let down = lines(vec![poll(None, Some(Err(failed("no reply"))))], 80, 24);
    assert_eq!(down, ["every 1 s | q quits", "the engine is down: no reply"]);
    let unlisted = poll(None, Some(Err(failed("no reply").with_mark(Mark::OnlyListingFailed))));
    assert_eq!(lines(vec![unlisted], 80, 24)[1], "the engine cannot be listed: no reply");
}

fn awkward() -> Vec<View> {
    vec![
        view(&"倉庫".repeat(40), 1, &[("\u{1b}[2Jhost\r\n", 5), ("e\u{301}\u{202e}", 1)]),
        view(&"long name ".repeat(25), 1, &[(&"owner".repeat(50), 5)]),
    ]
}

#[test]
fn names_and_owners_are_text_and_are_cut_by_their_width() {
    insta::assert_snapshot!(lines(engine(awkward()), 100, 24).join("\n"));
}

#[test]
fn every_size_is_respected() {
    for (width, height) in (1..=120).flat_map(|width| [1, 3, 4, 24].map(|height| (width, height))) {
        let lines = lines(engine([awkward(), shop()].concat()), width, height);
        assert!(lines.len() <= height.into(), "{width}x{height}: {lines:#?}");
        for line in lines {
            assert!(!line.contains(char::is_control), "{line:?}");
            // The terminal clips the lines of a window that is narrower than the first two columns.
            let columns = comfy_table::Table::new().add_row([&line]).column_max_content_widths()[0];
            assert!(width < 16 || columns <= width, "{width}x{height}: {line}");
        }
    }
}

#[test]
fn ten_thousand_locks_fill_one_screen() {
    let mut views: Vec<_> =
        (0..9_999).map(|n| view(&format!("held/{n:04}"), 1, &[("web-1:10", 1)])).collect();
    views.push(view("wanted", 1, &[("web-1:10", 1), ("web-2:11", 1)]));
    insta::assert_snapshot!(lines(engine(views), 80, 8).join("\n"));
}

#[test]
fn names_keep_what_tells_them_apart_at_80_columns() {
    let names = |names: &[&str]| {
        let pod = ("checkout-7d9f8b6c5d-x2kqp:1", 200);
        let lines = lines(engine(names.iter().map(|name| view(name, 1, &[pod, pod])).collect()), 80, 24);
        lines[3..].iter().map(|line| line.split(' ').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let short = ["shop/inventory/sku-20417", "shop/inventory/sku-88302"];
    assert_eq!(names(&short), short);
    let long = ["acme/eu", "acme/us"].map(|tenant| {
        [17, 42]
            .map(|sku| format!("production/tenants/{tenant}/inventory/reservations/sku-{sku}/warehouse/lock"))
    });
    let shown = names(&long.as_flattened().iter().map(String::as_str).collect::<Vec<_>>());
    for (name, [tenant, sku]) in shown.iter().zip([["eu", "17"], ["eu", "42"], ["us", "17"], ["us", "42"]]) {
        assert!(name.contains(tenant) && name.contains(sku) && name.contains('~'), "{shown:?}");
    }
}

#[test]
fn a_count_of_waiters_that_may_be_too_low_is_marked() {
    let shown = |view| lines(engine(vec![view]), 80, 24).join("\n");
    let [few, many] = [16, 17].map(|claims| shown(view("a", 1, &vec![("web", 1); claims])));
    assert!(few.contains(" 15  ") && !few.contains("at least"), "{few}");
    assert!(many.contains("waiting: 16+") && many.contains(" 16+  ") && many.contains("at least"), "{many}");
    assert!(shown(View { own_queues: true, ..view("a", 1, &[("web", 1)]) }).contains(" 0+  "));
}
