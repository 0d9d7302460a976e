//! The token offsets of moved routes, for the fences that find a holder by the revision of its entry in the lock's queue.
//!
//! On a route that has moved, a token is that revision plus an offset. The offsets are in the engine's
//! [setting](leasehold_core::Engine::setting), whose format the crate `leasehold-tiers` documents.

use leasehold_core::{ErrorKind, Pattern, Token};
use serde::Deserialize;

use crate::{Error, Sequencer};

const FORMAT: u32 = 1;
/// Every token on a moved route is above this value, because a move adds a large safety margin to the offset.
const MOVED_TOKEN_MIN: u64 = 1 << 32;

#[derive(Deserialize)]
struct Record {
    format: u32,
    moves: Vec<Move>,
}

#[derive(Deserialize)]
struct Move {
    pattern: String,
    except: Vec<String>,
    region: Option<String>,
    offset: u64,
    /// The offset that applied before the route's latest move. Holders from that time still have tokens with this offset.
    previous: u64,
}

/// Converts a token with an offset back to the revision of the holder's entry. Call this after finding that no entry in the queue
/// has the token itself as its revision. `setting` is the result of reading the engine's setting. Returns `None` if the token has
/// no offset, which means that the hold has ended.
pub(crate) fn revision<E>(
    hold: &Sequencer,
    setting: Result<Option<Vec<u8>>, Error<E>>,
) -> Result<Option<Token>, Error<E>> {
    let (name, token) = (hold.name().primary(), hold.token().get());
    let moves = match setting.and_then(|stored| parse(stored.as_deref())) {
        // A token this low has no offset, so an error is ignored. Users whose routes have never moved therefore need no access to
        // the setting.
        Err(_) if token < MOVED_TOKEN_MIN => return Ok(None),
        moves => moves?,
    };
    let offsets =
        moves.iter().filter(|moved| moved.has(name)).flat_map(|moved| [moved.offset, moved.previous]);
    let offset = offsets.filter(|offset| (1..token).contains(offset)).max();
    Ok(offset.and_then(|offset| Token::new(token - offset)))
}

fn parse<E>(stored: Option<&[u8]>) -> Result<Vec<Move>, Error<E>> {
    let Some(stored) = stored.filter(|stored| *stored != b"{}") else { return Ok(Vec::new()) };
    let record = serde_json::from_slice(stored).ok().filter(|record: &Record| record.format == FORMAT);
    record.map(|record| record.moves).ok_or_else(|| {
        let message = "the engine's stored token offsets are damaged or from a later release; upgrade leasehold-fence, or \
                       restore them from a backup";
        Error::Invalid(leasehold_core::Error::new(ErrorKind::Corrupt, "enter", message))
    })
}

impl Move {
    fn has(&self, name: &str) -> bool {
        let matching = |text: &String| Pattern::new(text).ok().filter(|pattern| pattern.matches(name));
        matching(&self.pattern).is_some_and(|pattern| pattern.region(name) == self.region.as_deref())
            && self.except.iter().find_map(matching).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(sequencer: &str, setting: Result<&str, Error<()>>) -> Result<Option<u64>, Error<()>> {
        let setting = setting.map(|text| Some(text.as_bytes().to_vec()));
        Ok(revision(&sequencer.parse().unwrap(), setting)?.map(Token::get))
    }

    #[test]
    fn only_the_offsets_of_the_name_apply() {
        let setting = r#"{"format":1,"moves":[
            {"pattern":"a/{region}/*","except":["a/eu/x"],"region":"eu","offset":2000,"previous":1000},
            {"pattern":"b/**","except":[],"region":null,"offset":2005,"previous":0}]}"#;
        let revision = |sequencer| of(sequencer, Ok(setting)).unwrap();
        assert_eq!(revision("exclusive:2007:a/eu/1"), Some(7));
        assert_eq!(revision("exclusive:1003:a/eu/1"), Some(3));
        for unmoved in ["exclusive:2007:a/us/1", "exclusive:2007:a/eu/x", "exclusive:7:b/1"] {
            assert_eq!(revision(unmoved), None, "{unmoved}");
        }
    }

    #[test]
    fn an_unreadable_setting_is_an_error_only_if_the_token_may_have_an_offset() {
        let moved = "exclusive:1800000000000000:a";
        assert!(matches!(of(moved, Err(Error::Storage(()))), Err(Error::Storage(()))));
        assert!(matches!(of(moved, Ok(r#"{"format":2,"moves":[]}"#)), Err(Error::Invalid(_))));
        assert!(matches!(of("exclusive:7:a", Err(Error::Storage(()))), Ok(None)));
    }
}
