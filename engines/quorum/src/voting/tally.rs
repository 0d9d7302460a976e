//! Decides from one round's replies whether a claim is held. It does no I/O and reads no clock.
//!
//! Both a grant and a renewal need a majority of *all* nodes, reachable or not. Any two majorities share a node. That
//! node never grants conflicting claims at once, and accepts only tokens above its *register* (its token counter).

use std::time::Duration;

use leasehold_core::Token;
use leasehold_core::engine::{Refusal, Standing};

use crate::state::node::{Node, PerNode};
use crate::voting::round::Round;

/// A node's answer to a try when other claims hold the lock or wait for it.
pub(crate) const BUSY: Standing = Standing::Refused(Refusal::Busy);

/// One node's reply for a claim.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Vote {
    /// No reply has arrived.
    Silent,
    /// The request failed, and may or may not have been applied.
    Failed,
    /// The claim's state on that node.
    Replied(Standing),
}

/// The votes for item `at` of a round, indexed by node.
pub(crate) fn votes(round: &Round<Standing>, at: usize, nodes: usize) -> PerNode<Vote> {
    let mut votes: PerNode<Vote> = (0..nodes).map(|_| Vote::Silent).collect();
    for (node, answer) in round.answers(at) {
        votes[node] = match answer {
            Ok(standing) => Vote::Replied(standing.clone()),
            Err(_) => Vote::Failed,
        };
    }
    votes
}

/// The result of a round for a claim that is not held yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    /// A majority has accepted the token, and keeps the claim for at least this long.
    Held(Duration),
    /// A majority has granted the claim, but too few have accepted the token. `node` is the first that granted it.
    Raise { node: usize },
    /// The claim is waiting behind others in this node's queue.
    Waits { node: usize, ahead: u32, ttl: Duration, look_again: Duration },
    /// This node has granted the claim, but other claims keep it from a majority.
    Minority { node: usize },
    /// The lock is in use with another capacity, or the first node has refused a try.
    Refused(Refusal),
    /// The claim has expired or was ended by an operator.
    Gone,
    /// Too few nodes answer.
    Unreachable,
}

/// The vote count for a proposed token.
pub(crate) struct Count {
    /// The number of nodes that hold the claim under that token.
    pub(crate) accepted: usize,
    held: usize,
    /// The shortest TTL among the nodes that accepted the token.
    ttl: Duration,
}

pub(crate) fn count(votes: &[Vote], proposed: Token, any_token: bool) -> Count {
    let mut count = Count { accepted: 0, held: 0, ttl: Duration::MAX };
    for vote in votes {
        let Vote::Replied(standing) = vote else { continue };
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

/// The first node that has granted or queued the claim, or found the lock busy. `None` if there is none, or if an
/// earlier node may still answer.
///
/// A claim that this node has queued must wait, even if a majority has granted it. Otherwise a client that releases and
/// locks again would always beat the next waiter. Only fairness depends on this node, and exclusion does not.
fn queue_node(votes: &[Vote], nodes: &[Node], settled: bool) -> Option<usize> {
    for (at, vote) in votes.iter().enumerate() {
        match vote {
            Vote::Replied(Standing::Held { .. } | Standing::Queued { .. } | BUSY) => return Some(at),
            Vote::Silent if !settled && !nodes[at].is_suspect() => return None,
            _ => {}
        }
    }
    None
}

/// Decides a round in which `accepted` nodes have accepted the token; `None` if more replies are needed. `queue` is the
/// node at which the claim was waiting.
pub(crate) fn decision(
    votes: &[Vote],
    nodes: &[Node],
    count: &Count,
    accepted: usize,
    queue: Option<usize>,
    settled: bool,
) -> Option<Decision> {
    let majority = nodes.len() / 2 + 1;
    if let Some(node) = queue
        && votes[node] == Vote::Replied(Standing::Gone)
    {
        return Some(Decision::Gone);
    }
    if let Some(node) = queue_node(votes, nodes, settled) {
        match &votes[node] {
            Vote::Replied(Standing::Queued { ahead, ttl, look_again }) => {
                // Wait for the other replies before withdrawing. A `leave` could overtake a `join` in flight, and the
                // process may exit before the cleanup task repeats it.
                return settled.then_some(Decision::Waits {
                    node,
                    ahead: *ahead,
                    ttl: *ttl,
                    look_again: *look_again,
                });
            }
            // Without a majority, the claim on this node may be what an earlier attempt of the same try has left.
            Vote::Replied(BUSY)
                if votes.iter().filter(|vote| matches!(vote, Vote::Replied(_))).count() >= majority =>
            {
                return settled.then_some(Decision::Refused(Refusal::Busy));
            }
            _ if accepted >= majority => return Some(Decision::Held(count.ttl)),
            _ => {}
        }
        if !settled {
            return None;
        }
        if count.held >= majority {
            return Some(Decision::Raise { node });
        }
    }
    if !settled {
        return None;
    }
    let replies = || {
        votes
            .iter()
            .enumerate()
            .filter_map(|(at, v)| if let Vote::Replied(s) = v { Some((at, s)) } else { None })
    };
    let blocked = replies().filter(|(_, s)| matches!(**s, Standing::Queued { .. } | BUSY)).count();
    if count.held + blocked >= majority {
        return queue_node(votes, nodes, settled).map(|node| Decision::Minority { node });
    }
    let refused = replies().find_map(|(_, s)| match s {
        Standing::Refused(why) if *why != Refusal::Busy => Some(why.clone()),
        _ => None,
    });
    Some(match refused {
        Some(why) => Decision::Refused(why),
        None if replies().filter(|(_, s)| **s == Standing::Gone).count() >= majority => Decision::Gone,
        None => Decision::Unreachable,
    })
}

/// The result of a round for a held claim.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Renewal {
    /// A majority has held the claim without interruption, and keeps it for at least this long.
    Held(Duration),
    /// Too many nodes have lost or revoked the claim for a majority to remain.
    Gone,
    /// Too few nodes confirm it, and it may still be held.
    Unknown,
}

/// The token that each node must report for its vote to count when a new hold is renewed. For a node that has granted
/// the claim, this is the token in its vote. For any other node it is `accepted`, the majority's token, which that node
/// can accept only if it has seen no later holder.
pub(crate) fn node_tokens(votes: &[Vote], accepted: Token) -> PerNode<Token> {
    let expected = |vote: &Vote| match vote {
        Vote::Replied(Standing::Held { token, .. }) => *token,
        _ => accepted,
    };
    votes.iter().map(expected).collect()
}

/// Decides a renewal; `None` if more replies are needed.
///
/// A node that reports an unexpected token counts as neither held nor gone. A delayed request may have recreated the
/// claim there after another holder, or may only have changed the claim's token.
pub(crate) fn renewal(votes: &[Vote], node_tokens: &[Token], settled: bool) -> Option<Renewal> {
    let majority = votes.len() / 2 + 1;
    let (mut held, mut gone, mut shortest) = (0, 0, Duration::MAX);
    for (vote, expected) in votes.iter().zip(node_tokens) {
        match vote {
            Vote::Replied(Standing::Held { token, ttl }) if expected == token => {
                held += 1;
                shortest = shortest.min(*ttl);
            }
            Vote::Replied(Standing::Held { .. }) | Vote::Silent | Vote::Failed => {}
            Vote::Replied(_) => gone += 1,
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
        Vote::Replied(Standing::Held { token: token(n), ttl: TTL })
    }

    fn queued() -> Vote {
        Vote::Replied(Standing::Queued { ahead: 1, ttl: TTL, look_again: TTL })
    }

    fn decide(votes: &[Vote], settled: bool) -> Option<Decision> {
        let node = |nth| Node::new(format!("n{nth}"), Arc::new(Memory::new(Env::system())));
        let nodes: Vec<Node> = (0..votes.len()).map(node).collect();
        let count = count(votes, token(7), false);
        decision(votes, &nodes, &count, count.accepted, None, settled)
    }

    #[test]
    fn a_majority_must_have_accepted_the_token() {
        use Vote::{Failed, Silent};
        assert_eq!(decide(&[held(7), held(7), Silent, Silent, Silent], false), None);
        assert_eq!(decide(&[held(7), held(7), held(7), Silent, Silent], false), Some(Decision::Held(TTL)));
        assert_eq!(
            decide(&[held(7), held(7), held(8), Failed, Failed], true),
            Some(Decision::Raise { node: 0 })
        );
        assert_eq!(
            decide(&[held(7), held(7), queued(), Failed, Failed], true),
            Some(Decision::Minority { node: 0 })
        );
        assert_eq!(decide(&[held(7), held(7), Failed, Failed, Silent], true), Some(Decision::Unreachable));
        // Two of four are not a majority.
        assert_eq!(decide(&[held(7), held(7), Failed, Failed], true), Some(Decision::Unreachable));
    }

    #[test]
    fn a_majority_does_not_bypass_the_first_answering_nodes_queue() {
        let waits = |node| Some(Decision::Waits { node, ahead: 1, ttl: TTL, look_again: TTL });
        assert_eq!(decide(&[Vote::Silent, held(7), held(7)], false), None);
        assert_eq!(decide(&[queued(), held(7), held(7)], true), waits(0));
        assert_eq!(decide(&[Vote::Failed, queued(), Vote::Silent], true), waits(1));
        assert_eq!(decide(&[queued(), held(7), held(7), held(7), Vote::Silent], false), None);
        assert_eq!(decide(&[Vote::Failed, held(7), held(7)], false), Some(Decision::Held(TTL)));
        assert_eq!(decide(&[Vote::Silent, held(7), held(7)], true), Some(Decision::Held(TTL)));
    }

    #[test]
    fn a_capacity_mismatch_is_refused_unless_a_majority_grants_the_claim() {
        let refused = || Vote::Replied(Standing::Refused(Refusal::Capacity { current: 1 }));
        let why = Some(Decision::Refused(Refusal::Capacity { current: 1 }));
        assert_eq!(decide(&[refused(), refused(), held(7)], true), why);
        assert_eq!(decide(&[refused(), held(7), held(7)], true), Some(Decision::Held(TTL)));
    }

    #[test]
    fn a_renewal_counts_only_nodes_with_the_expected_token() {
        let gone = || Vote::Replied(Standing::Gone);
        // The last two nodes had not answered when the hold began.
        let node_tokens = node_tokens(&[held(7), held(7), held(6), Vote::Silent, Vote::Failed], token(7));
        let renewal = |votes: &[Vote], settled| renewal(votes, &node_tokens, settled);
        assert_eq!(renewal(&[held(7), held(7), held(6), gone(), gone()], false), Some(Renewal::Held(TTL)));
        assert_eq!(
            renewal(&[held(7), held(7), Vote::Silent, held(7), gone()], false),
            Some(Renewal::Held(TTL))
        );
        // The third node has granted the claim again, so it counts neither way.
        assert_eq!(renewal(&[held(7), held(7), held(8), gone(), gone()], false), None);
        assert_eq!(renewal(&[held(7), held(7), held(8), gone(), gone()], true), Some(Renewal::Unknown));
        // The last two nodes have granted the claim late, under another token.
        assert_eq!(renewal(&[gone(), held(7), gone(), held(8), held(8)], true), Some(Renewal::Unknown));
        assert_eq!(
            renewal(&[gone(), gone(), queued(), Vote::Silent, Vote::Silent], false),
            Some(Renewal::Gone)
        );
    }
}
