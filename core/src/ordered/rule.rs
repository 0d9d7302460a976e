//! The one rule, applied to a line as a store tells it.

use crate::claim::ClaimId;
use crate::engine::Refusal;
use crate::ledger::QUEUE_CLAIMS_MAX;
use crate::ordered::store::{Contender, Key, Line, is_permit};
use crate::token::Token;

/// The most contenders that one waiter watches. Whoever has more of them in its way looks now and then, too.
const WATCHED_MAX: usize = 64;

/// Where a claim stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Held(Token),
    /// It waits behind so many.
    Queued {
        ahead: u32,
        blockers: Blockers,
    },
    Refused(Refusal),
    Absent,
}

/// What a waiter watches: nothing changes for it before that happens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Blockers {
    /// That one of these goes.
    Gone(Vec<Key>),
    /// That this one, which waits just ahead of it, goes or is let in.
    Moved(Key),
}

/// How this claim stands in the line.
pub(super) fn place(line: &Line, id: ClaimId) -> Place {
    let Some(at) = line.contenders.iter().position(|c| c.id == Some(id)) else { return Place::Absent };
    let (ahead, own) = (&line.contenders[..at], &line.contenders[at]);
    // The first one says how large it is: whoever came behind it and said otherwise is on its way out.
    if let Some(first) = ahead.iter().find(|c| c.id.is_some()).filter(|c| c.capacity != own.capacity) {
        return Place::Refused(Refusal::Capacity { current: first.capacity });
    }
    if at >= QUEUE_CLAIMS_MAX {
        return Place::Refused(Refusal::QueueFull { max: QUEUE_CLAIMS_MAX as u32 });
    }
    match (blockers(ahead, own), own.token) {
        (None, Some(token)) => Place::Held(token),
        // It is first, and the store has still to let it in.
        (None, None) => Place::Queued { ahead: at as u32, blockers: Blockers::Gone(vec![own.key.clone()]) },
        (Some(blockers), _) => Place::Queued { ahead: at as u32, blockers },
    }
}

/// The fewest contenders that must be watched. `None` if it fits.
///
/// The last of those ahead that does not fit together with all between is one of them. Those between can make
/// room for it too, if it and that one alone would fit. Were that all, a permit that is released would wake as many
/// waiters as there are permits: so only the first who waits watches the holders, and tells the next when it is in.
fn blockers(ahead: &[Contender], own: &Contender) -> Option<Blockers> {
    let (capacity, weight) = (u64::from(own.capacity), u64::from(own.weight));
    let mut taken = weight;
    let first = ahead.iter().rposition(|contender| {
        taken += u64::from(contender.weight);
        taken > capacity
    })?;
    let last = ahead.last()?;
    let waits = || ahead.iter().map(|contender| u64::from(contender.weight)).sum::<u64>() > capacity;
    if first + 1 < ahead.len() && is_permit(last.weight, last.capacity) && waits() {
        return Some(Blockers::Moved(last.key.clone()));
    }
    let alone = weight + u64::from(ahead[first].weight) > capacity;
    let watched = if alone { 1 } else { WATCHED_MAX };
    Some(Blockers::Gone(ahead[first..].iter().take(watched).map(|c| c.key.clone()).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::claim::{CAPACITY_MAX, Meta};

    fn line(capacity: u32, weights: &[u32]) -> Line {
        let contender = |(at, weight): (usize, &u32)| Contender {
            key: format!("k{at}").into(),
            id: Some(ClaimId(at as u128)),
            capacity,
            weight: *weight,
            token: Token::new(100 + at as u64),
            ttl: None,
            since: None,
            revoked: false,
            meta: Meta::default(),
        };
        Line { contenders: weights.iter().enumerate().map(contender).collect(), stamp: 1 }
    }

    fn watched(line: &Line, id: u128) -> Vec<String> {
        match place(line, ClaimId(id)) {
            Place::Queued { blockers: Blockers::Gone(keys), .. } => {
                keys.iter().map(|k| k.to_string()).collect()
            }
            Place::Queued { blockers: Blockers::Moved(key), .. } => vec![format!("{key} moves")],
            other => panic!("it must wait: {other:?}"),
        }
    }

    #[test]
    fn of_a_mutex_only_the_one_just_ahead_is_watched() {
        let line = line(1, &[1, 1, 1, 1]);
        assert_eq!(place(&line, ClaimId(0)), Place::Held(Token::new(100).unwrap()));
        assert_eq!(watched(&line, 1), ["k0"]);
        assert_eq!(watched(&line, 3), ["k2"]);
        assert_eq!(place(&line, ClaimId(9)), Place::Absent);
    }

    #[test]
    fn a_reader_watches_the_last_writer_and_a_writer_the_one_just_ahead() {
        let all = CAPACITY_MAX;
        let line = line(all, &[1, 1, all, 1, 1, all]);
        assert!(matches!(place(&line, ClaimId(1)), Place::Held(_)));
        assert_eq!(watched(&line, 2), ["k1"]);
        assert_eq!(watched(&line, 4), ["k2"]);
        assert_eq!(watched(&line, 5), ["k4"]);
    }

    #[test]
    fn of_a_semaphore_the_first_who_waits_watches_everybody_who_can_make_room() {
        assert_eq!(watched(&line(3, &[1, 1, 1, 1]), 3), ["k0", "k1", "k2"]);
        // Two of the three must go, so one of these two.
        assert_eq!(watched(&line(3, &[1, 1, 1, 2]), 3), ["k1", "k2"]);
    }

    #[test]
    fn of_a_semaphore_all_others_watch_the_one_just_ahead() {
        let line = line(3, &[1, 1, 1, 1, 2, 2, 3, 1, 1]);
        assert!(matches!(place(&line, ClaimId(2)), Place::Held(_)));
        assert_eq!(watched(&line, 4), ["k3 moves"]);
        // That it is let in changes nothing for who cannot hold beside it.
        assert_eq!([5, 6, 7].map(|id| watched(&line, id)), [["k4"], ["k5"], ["k6"]]);
        assert_eq!(watched(&line, 8), ["k7 moves"]);
    }

    #[test]
    fn foreigners_take_everything_and_name_no_capacity() {
        let mut line = line(4, &[4, 1]);
        line.contenders[0].id = None;
        line.contenders[0].capacity = 1;
        line.contenders[0].weight = u32::MAX;
        assert_eq!(watched(&line, 1), ["k0"]);
    }

    #[test]
    fn another_capacity_ahead_is_refused_and_behind_is_not() {
        let mut line = line(2, &[1, 1]);
        line.contenders[1].capacity = 5;
        assert!(matches!(place(&line, ClaimId(0)), Place::Held(_)));
        assert_eq!(place(&line, ClaimId(1)), Place::Refused(Refusal::Capacity { current: 2 }));
    }

    #[test]
    fn one_that_is_refused_does_not_have_others_refused() {
        let mut line = line(3, &[1, 1, 1]);
        line.contenders[1].capacity = 5;
        assert!(matches!(place(&line, ClaimId(2)), Place::Held(_)));
    }

    #[test]
    fn the_first_waits_until_the_store_lets_it_in() {
        let mut line = line(1, &[1, 1]);
        line.contenders[0].token = None;
        assert_eq!(watched(&line, 0), ["k0"]);
    }
}
