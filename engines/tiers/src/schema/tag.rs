//! During a move, a claim that is granted before the cut-over keeps the old engine's token afterwards, but the new engine does
//! not know that token. So the routing engine appends a *tag* to the claim's owner label. From that tag, every client can work
//! out the right token for a listing, even a client that knows only the new engine.

use leasehold_core::engine::ClaimView;
use leasehold_core::{Claim, Meta, Token};

const TOKEN: &str = " #token=";
const OFFSET: &str = " #offset=";

#[derive(Clone, Copy)]
pub(crate) enum Tag {
    /// The token that the old engine has issued.
    Token(Token),
    /// The offset that was added to the engine's tokens before the cut-over. This tag is used for a name that stays on its shard.
    Offset(u64),
}

impl Tag {
    pub(crate) fn attach(self, claim: &Claim) -> Claim {
        let owner = match self {
            Self::Token(token) => format!("{}{TOKEN}{token}", claim.meta.owner),
            Self::Offset(offset) => format!("{}{OFFSET}{offset}", claim.meta.owner),
        };
        Claim { meta: Meta { owner: owner.into(), payload: claim.meta.payload.clone() }, ..claim.clone() }
    }
}

/// Removes the tag from a listed claim's owner, and sets the claim's token to the one that its holder was given. If the claim
/// has no tag, this adds `offset` to its token.
pub(crate) fn resolve(claim: &mut ClaimView, offset: u64) {
    let (owner, raw) = (claim.meta.owner.clone(), claim.token.map_or(0, Token::get));
    let split =
        |key| owner.rsplit_once(key).and_then(|(owner, value)| Some((owner, value.parse::<u64>().ok()?)));
    let tagged =
        split(TOKEN).or_else(|| split(OFFSET).map(|(owner, offset)| (owner, raw.saturating_add(offset))));
    if let Some((owner, _)) = tagged {
        claim.meta.owner = owner.into();
    }
    let token = tagged.map_or(raw.saturating_add(offset), |(_, token)| token);
    claim.token = claim.token.map(|raw| Token::new(token).unwrap_or(raw));
}
