//! What the answers of the nodes come to. Pure: no I/O, no clock.

use std::time::Duration;

use leasehold_core::engine::{Refusal, Standing};
use leasehold_core::{Result, Token};

use crate::node::Node;
use crate::round::{PerNode, Round};

/// The answer to a try that does not fit.
pub(crate) const BUSY: Standing = Standing::Refused(Refusal::Busy);

/// What a node says of a claim.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Vote {
    /// Nothing yet.
    Silent,
    /// It cannot be asked, or its answer is unknown.
    Failed,
    /// How the claim stands there.
    Said(Standing),
}

/// What the nodes say, in their order.
pub(crate) fn votes(round: &Round<Standing>, at: usize, nodes: usize) -> PerNode<Vote> {
    let mut votes: PerNode<Vote> = (0..nodes).map(|_| Vote::Silent).collect();
    for (node, answer) in round.answers(at) {
        votes[node] = match answer {
            Ok(standing) => Vote::Said(standing.clone()),
            Err(_) => Vote::Failed,
        };
    }
    votes
}

/// What the votes come to for a claim that is not held yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Turn {
    /// A majority has accepted the token; how long it keeps the claim.
    Held(Duration),
    /// A majority holds the claim, but not all under the token. The first whose queue it is in is this node.
    Raise { node: usize },
    /// Others are before it in the queue of this node.
    Waits { node: usize, ahead: u32, ttl: Duration, look_again: Duration },
    /// It is the head of this node's queue, but a majority has not let it in yet.
    Lags { node: usize },
    /// The lock is in use with another capacity, or the first node has refused a try.
    Refused(Refusal),
    /// It died in the queue.
    Gone,
    /// Too few nodes answer.
    Unreachable,
}

/// How the votes stand for a token that was proposed.
pub(crate) struct Count {
    /// Who has accepted it.
    pub(crate) accepted: usize,
    held: usize,
    /// The shortest time that one of those keeps the claim.
    ttl: Duration,
}

pub(crate) fn count(votes: &[Vote], proposed: Token, any_token: bool) -> Count {
    let mut count = Count { accepted: 0, held: 0, ttl: Duration::MAX };
    for vote in votes {
        let Vote::Said(standing) = vote else { continue };
        if let Standing::Held { token, ttl } = standing {
            count.held += 1;
            if *token == proposed || any_token {
                count.accepted += 1;
                count.ttl = count.ttl.min(*ttl);
            }
        }
    }
    count
}

/// The first node that has granted or queued the claim, or found the lock busy; `None` if that is still open or there is none.
///
/// Nobody gets in past the queue of the first node that can be reached: who has just let go is nearer than the
/// next in the queue, and would get in again and again.
fn first(votes: &[Vote], nodes: &[Node], settled: bool) -> Option<usize> {
    for (at, vote) in votes.iter().enumerate() {
        match vote {
            Vote::Said(Standing::Held { .. } | Standing::Queued { .. } | BUSY) => return Some(at),
            Vote::Silent if !settled && !nodes[at].is_suspect() => return None,
            _ => {}
        }
    }
    None
}

/// What the votes come to, of which so many accept the token; `None` if it is too early to say. `queue` is the node in
/// whose queue it has waited.
pub(crate) fn turn(
    votes: &[Vote],
    nodes: &[Node],
    count: &Count,
    accepted: usize,
    queue: Option<usize>,
    settled: bool,
) -> Option<Turn> {
    let majority = nodes.len() / 2 + 1;
    if let Some(node) = queue
        && votes[node] == Vote::Said(Standing::Gone)
    {
        return Some(Turn::Gone);
    }
    if let Some(node) = first(votes, nodes, settled) {
        match &votes[node] {
            Vote::Said(Standing::Queued { ahead, ttl, look_again }) => {
                // Not before the others have answered: a `leave` could overtake a `join`, and whoever only tries may end its
                // process before that is made good.
                return settled.then_some(Turn::Waits {
                    node,
                    ahead: *ahead,
                    ttl: *ttl,
                    look_again: *look_again,
                });
            }
            Vote::Said(BUSY) => return settled.then_some(Turn::Refused(Refusal::Busy)),
            _ if accepted >= majority => return Some(Turn::Held(count.ttl)),
            _ => {}
        }
        if !settled {
            return None;
        }
        if count.held >= majority {
            return Some(Turn::Raise { node });
        }
    }
    if !settled {
        return None;
    }
    let said = || {
        votes
            .iter()
            .enumerate()
            .filter_map(|(at, v)| if let Vote::Said(s) = v { Some((at, s)) } else { None })
    };
    let blocked = said().filter(|(_, s)| matches!(**s, Standing::Queued { .. } | BUSY)).count();
    if count.held + blocked >= majority {
        return first(votes, nodes, settled).map(|node| Turn::Lags { node });
    }
    let refused = said().find_map(|(_, s)| match s {
        Standing::Refused(why) if *why != Refusal::Busy => Some(why.clone()),
        _ => None,
    });
    Some(match refused {
        Some(why) => Turn::Refused(why),
        None if said().filter(|(_, s)| **s == Standing::Gone).count() >= majority => Turn::Gone,
        None => Turn::Unreachable,
    })
}

/// What the votes come to for a claim that is held.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Renewal {
    /// A majority still has it, and has had it all along.
    Held(Duration),
    /// No majority can have it any more.
    Gone,
    /// Too few nodes confirm it, and it may still be held.
    Unknown,
}

/// The token that a hold has at each node when it begins. A node that has not said one yet must come to accept this
/// one: if it gives out another, somebody else may have held there before, until a renewal proves that nobody has.
pub(crate) fn lives(votes: &[Vote], accepted: Token) -> PerNode<Token> {
    let guard = |vote: &Vote| match vote {
        Vote::Said(Standing::Held { token, .. }) => *token,
        _ => accepted,
    };
    votes.iter().map(guard).collect()
}

/// What the votes come to, given the token that the hold has at each node; `None` if it is too early to say.
///
/// A node that has it under another token is no help, but does not prove either that it is lost: perhaps an old
/// request has arrived once more.
pub(crate) fn renewal(votes: &[Vote], lives: &[Token], settled: bool) -> Option<Renewal> {
    let majority = votes.len() / 2 + 1;
    let (mut held, mut gone, mut shortest) = (0, 0, Duration::MAX);
    for (vote, guard) in votes.iter().zip(lives) {
        match vote {
            Vote::Said(Standing::Held { token, ttl }) if guard == token => {
                held += 1;
                shortest = shortest.min(*ttl);
            }
            Vote::Said(Standing::Held { .. }) | Vote::Silent | Vote::Failed => {}
            Vote::Said(_) => gone += 1,
        }
    }
    if held >= majority {
        return Some(Renewal::Held(shortest));
    }
    if votes.len() - gone < majority {
        return Some(Renewal::Gone);
    }
    settled.then_some(Renewal::Unknown)
}

/// An error that asking again will not cure, if a node has said so.
pub(crate) fn lasting<'a, T: 'a>(
    mut answers: impl Iterator<Item = (usize, &'a Result<T>)>,
) -> Option<(usize, leasehold_core::Error)> {
    answers.find_map(|(node, answer)| match answer {
        Err(error) if !error.is_transient() => Some((node, error.clone())),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leasehold_core::{Env, Memory};

    use super::*;

    const TTL: Duration = Duration::from_secs(9);

    fn token(n: u64) -> Token {
        Token::new(n).unwrap()
    }

    fn held(n: u64) -> Vote {
        Vote::Said(Standing::Held { token: token(n), ttl: TTL })
    }

    fn queued() -> Vote {
        Vote::Said(Standing::Queued { ahead: 1, ttl: TTL, look_again: TTL })
    }

    fn decide(votes: &[Vote], settled: bool) -> Option<Turn> {
        let node = |nth| Node::new(format!("n{nth}"), Arc::new(Memory::new(Env::system())));
        let nodes: Vec<Node> = (0..votes.len()).map(node).collect();
        let count = count(votes, token(7), false);
        turn(votes, &nodes, &count, count.accepted, None, settled)
    }

    #[test]
    fn a_majority_must_have_accepted_the_token() {
        use Vote::{Failed, Silent};
        assert_eq!(decide(&[held(7), held(7), Silent, Silent, Silent], false), None);
        assert_eq!(decide(&[held(7), held(7), held(7), Silent, Silent], false), Some(Turn::Held(TTL)));
        assert_eq!(decide(&[held(7), held(7), held(8), Failed, Failed], true), Some(Turn::Raise { node: 0 }));
        assert_eq!(decide(&[held(7), held(7), queued(), Failed, Failed], true), Some(Turn::Lags { node: 0 }));
        assert_eq!(decide(&[held(7), held(7), Failed, Failed, Silent], true), Some(Turn::Unreachable));
        // Two of four are no majority.
        assert_eq!(decide(&[held(7), held(7), Failed, Failed], true), Some(Turn::Unreachable));
    }

    #[test]
    fn the_queue_of_the_first_node_that_answers_is_not_passed() {
        let waits = |node| Some(Turn::Waits { node, ahead: 1, ttl: TTL, look_again: TTL });
        assert_eq!(decide(&[Vote::Silent, held(7), held(7)], false), None);
        assert_eq!(decide(&[queued(), held(7), held(7)], true), waits(0));
        assert_eq!(decide(&[Vote::Failed, queued(), Vote::Silent], true), waits(1));
        assert_eq!(decide(&[queued(), held(7), held(7), held(7), Vote::Silent], false), None);
        assert_eq!(decide(&[Vote::Failed, held(7), held(7)], false), Some(Turn::Held(TTL)));
        assert_eq!(decide(&[Vote::Silent, held(7), held(7)], true), Some(Turn::Held(TTL)));
    }

    #[test]
    fn what_is_in_use_as_something_else_is_refused_unless_a_majority_is_free() {
        let refused = || Vote::Said(Standing::Refused(Refusal::Capacity { current: 1 }));
        let why = Some(Turn::Refused(Refusal::Capacity { current: 1 }));
        assert_eq!(decide(&[refused(), refused(), held(7)], true), why);
        assert_eq!(decide(&[refused(), held(7), held(7)], true), Some(Turn::Held(TTL)));
    }

    #[test]
    fn a_renewal_counts_the_lives_that_began_with_the_hold() {
        let gone = || Vote::Said(Standing::Gone);
        // The last two had not answered when it began.
        let lives = lives(&[held(7), held(7), held(6), Vote::Silent, Vote::Failed], token(7));
        let renewal = |votes: &[Vote], settled| renewal(votes, &lives, settled);
        assert_eq!(renewal(&[held(7), held(7), held(6), gone(), gone()], false), Some(Renewal::Held(TTL)));
        assert_eq!(
            renewal(&[held(7), held(7), Vote::Silent, held(7), gone()], false),
            Some(Renewal::Held(TTL))
        );
        // It was let in anew at the third node: neither a vote nor a proof.
        assert_eq!(renewal(&[held(7), held(7), held(8), gone(), gone()], false), None);
        assert_eq!(renewal(&[held(7), held(7), held(8), gone(), gone()], true), Some(Renewal::Unknown));
        // The last two have let it in since, but have not accepted the token.
        assert_eq!(renewal(&[gone(), held(7), gone(), held(8), held(8)], true), Some(Renewal::Unknown));
        assert_eq!(
            renewal(&[gone(), gone(), queued(), Vote::Silent, Vote::Silent], false),
            Some(Renewal::Gone)
        );
    }
}
