//! The quorum's shared state, and its token proposals.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::kit::contended::Contended;
use leasehold_core::{ClaimId, EngineInfo, Env, Error, ErrorKind, Result, Standing, Token};

use crate::config::Config;
use crate::state::claims::LocalClaims;
use crate::state::leftovers::Leftovers;
use crate::state::node::Node;

/// State shared by all requests and the cleanup task.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) nodes: Vec<Node>,
    pub(crate) info: EngineInfo,
    pub(crate) env: Env,
    pub(crate) config: Config,
    pub(crate) claims: LocalClaims,
    pub(crate) contended: Contended,
    pub(crate) leftovers: Leftovers,
    /// The highest token that this process has seen or proposed.
    highest: AtomicU64,
}

/// How far a proposed token is ahead of the wall clock, in microseconds. A node may raise its token counter to its own
/// clock before the proposal arrives. Without this lead it would reject the proposal, which costs another round trip.
const PROPOSAL_LEAD_MICROS: u64 = 50_000;

impl Shared {
    pub(crate) fn new(nodes: Vec<Node>, info: EngineInfo, env: Env, config: Config) -> Self {
        Self {
            nodes,
            info,
            env,
            config,
            claims: LocalClaims::default(),
            contended: Contended::default(),
            leftovers: Leftovers::default(),
            highest: AtomicU64::new(0),
        }
    }

    pub(crate) fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    /// The first node that is not suspect, which means that its last request neither failed nor timed out. New waiters
    /// queue there.
    pub(crate) fn first_node(&self) -> usize {
        self.nodes.iter().position(|node| !node.is_suspect()).unwrap_or(0)
    }

    /// Returns a token to propose to the nodes. It is ahead of the wall clock, and more than `gap` above the highest
    /// token that this process has seen. A proposal that is too low is safe, because the nodes reject it.
    pub(crate) fn propose(&self, gap: u64) -> Result<Token> {
        let clock = self.env.clock.wall_micros().saturating_add(PROPOSAL_LEAD_MICROS);
        let next = |highest: u64| highest.saturating_add(1 + gap).max(clock);
        let before = self.highest.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |h| Some(next(h)));
        let (Ok(before) | Err(before)) = before;
        Token::new(next(before)).ok_or_else(|| {
            Error::new(
                ErrorKind::Unexpected,
                "lock",
                "fencing tokens are exhausted at 2^53: a node's counter or a clock is far in the future",
            )
        })
    }

    /// Records a token that a node has issued or accepted, so that later proposals exceed it.
    pub(crate) fn observe_token(&self, token: Token) {
        self.highest.fetch_max(token.get(), Ordering::Relaxed);
    }

    /// Records a node's tokens for the claims whose renewal a majority has confirmed. The renewal proves that no
    /// conflicting claim has been held since the grant, so a node that granted the claim late can vote in later
    /// renewals.
    pub(crate) fn record_node_tokens(
        &self,
        node: usize,
        confirmed: &[Option<ClaimId>],
        answers: &[Result<Standing>],
    ) {
        for (claim, answer) in confirmed.iter().zip(answers) {
            if let (Some(claim), Ok(Standing::Held { token, .. })) = (claim, answer) {
                // The claim may have been released in the meantime.
                self.claims
                    .with(*claim, |entry| entry.node_tokens.get_mut(node).map(|expected| *expected = *token));
            }
        }
    }

    /// A random duration of 0.5 to 1.5 times `span`, so that competing clients do not retry in lockstep.
    pub(crate) fn jitter(&self, span: Duration) -> Duration {
        span / 2 + span.mul_f64(f64::from(self.env.rng.next() as u32) / f64::from(u32::MAX))
    }
}
