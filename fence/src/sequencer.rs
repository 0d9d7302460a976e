//! A lock's name, token and mode, as presented to a fence or sent to another service.

use std::fmt;
use std::iter::{Chain, Once, once};
use std::slice;
use std::str::FromStr;

use leasehold_core::engine::ClaimView;
use leasehold_core::observe::fence_refused;
use leasehold_core::{AsHold, Client, DEPTH_MAX, Error, ErrorKind, Lease, Mode, Name, Query, Token};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::invalid;
use crate::{Marks, Stale};

/// The characters that are percent-encoded: the escape character, and those that are not visible ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// A lock's name, token and mode. Every fence takes one, and a `&Guard` converts into one.
///
/// Its text form, such as `exclusive:34:inventory/42`, is visible ASCII, so it fits into a header, an argument or a
/// message. The receiver checks it with the fence of its own storage, or asks the engine ([`is_held`](Self::is_held)).
/// It is not a secret or a credential: it stops late callers, not malicious ones.
///
/// The sequencer of a [`Node`](leasehold_core::Node) also has the tokens of its ancestors, root first, as in
/// `exclusive:12/34:warehouse/eu`. A fence checks all of them.
///
/// A semaphore's permit has no sequencer, because several permits are valid at once:
/// ```compile_fail,E0277
/// # async fn example(permit: leasehold_core::Permit) {
/// leasehold_fence::Memory::new().enter(&permit).await;
/// # }
/// ```
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Sequencer {
    name: Name,
    token: Token,
    mode: Mode,
    /// The holds on the ancestors of a node in a hierarchy, root first. Each has the mode `Shared`, and its own `ancestors` are
    /// empty.
    ancestors: Vec<Self>,
}

impl Sequencer {
    /// Creates a sequencer from parts that another program stored or sent.
    pub fn new(name: Name, token: Token, mode: Mode) -> Self {
        Self { name, token, mode, ancestors: Vec::new() }
    }

    /// Creates the sequencer of a lease that is held in this mode, with the tokens of its ancestors. Use it in the closure of a
    /// lock's `run`, which gets a lease instead of a guard.
    pub fn from_lease(lease: &Lease, mode: Mode) -> Self {
        let ancestors = lease.ancestors().iter().map(|lease| Self::from_lease(lease, Mode::Shared)).collect();
        Self { name: lease.name().clone(), token: lease.token(), mode, ancestors }
    }

    /// The lock's name.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// The fencing token.
    pub fn token(&self) -> Token {
        self.token
    }

    /// How the lock is held.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// The shared holds on the ancestors of a [`Node`](leasehold_core::Node), root first. Empty for every other lock.
    pub fn ancestors(&self) -> &[Self] {
        &self.ancestors
    }

    /// The holds that a fence checks: the ancestors, then the lock itself. Every fence uses this order, so fences cannot deadlock.
    pub(crate) fn path(&self) -> Chain<slice::Iter<'_, Self>, Once<&Self>> {
        self.ancestors.iter().chain(once(self))
    }

    /// Checks each hold of the [path](Self::path) against the marks at its index, and returns the raised marks. If a token is
    /// stale, this also reports the refusal to the observer.
    pub(crate) fn admit(&self, marks: &[Marks]) -> Result<Vec<Marks>, Stale> {
        let mut raised = marks.to_vec();
        raised.resize(marks.len().max(self.ancestors.len() + 1), Marks::default());
        for (hold, marks) in self.path().zip(&mut raised) {
            marks.admit(hold.mode, hold.token).map_err(|stale| self.refused(stale))?;
        }
        Ok(raised)
    }

    /// Tells the observer that was set with `on_fence_refusal` that a fence refuses this holder. Returns `refusal` unchanged.
    pub(crate) fn refused<T>(&self, refusal: T) -> T {
        fence_refused(self.name.as_str());
        refusal
    }

    /// Returns `Error::Gone`, and reports that refusal to the observer. Call it if the hold on the lock, or on one of its
    /// ancestors, has ended.
    #[cfg(any(feature = "consul", feature = "etcd", feature = "zookeeper"))]
    pub(crate) fn gone<E>(&self) -> crate::Error<E> {
        self.refused(crate::Error::Gone(self.token))
    }

    /// Asks the engine whether the lock is still held under this token, and in this mode. Its ancestors must be held
    /// too. A claim counts as held while it excludes others, even if it was revoked, its holder has died, or only its
    /// minimum hold remains.
    ///
    /// The answer may be out of date when it arrives. Use this in a service that has no storage for marks; a fence is
    /// safer and cheaper. Some engines, such as Consul, give one token to readers that are granted together. That token
    /// is held as long as one of them holds the lock.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) if another client holds the lock and the engine does not reveal its
    /// token ([`own_queues`](leasehold_core::EngineInfo::own_queues): PostgreSQL's advisory locks and MySQL's
    /// `GET_LOCK`). On those engines, ask through the client that holds the lock. Otherwise the engine's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn is_held(&self, client: &Client) -> leasehold_core::Result<bool> {
        for hold in self.path() {
            if !hold.is_in_queue(client).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn is_in_queue(&self, client: &Client) -> leasehold_core::Result<bool> {
        let queue = client.inspect(Query::exactly(&self.name)).await?.queue(&self.name);
        let Some(queue) = queue else { return Ok(false) };
        let exclusive = self.mode == Mode::Exclusive;
        let is_this = |claim: &ClaimView| {
            claim.token == Some(self.token) && (claim.weight == queue.capacity) == exclusive
        };
        if queue.claims.iter().any(is_this) {
            return Ok(true);
        }
        let route = client.route(&self.name)?;
        let info = route.as_ref().map_or(client.info(), |route| &route.info);
        if info.own_queues && queue.claims.iter().any(ClaimView::is_foreign) {
            let why = format!(
                "another client holds `{}`, and {} does not reveal its token; ask through the client that holds the lock, \
                 check the token at the storage, or use an engine whose clients share one queue",
                self.name, info.engine
            );
            return Err(Error::new(ErrorKind::Unsupported, "is_held", why));
        }
        Ok(false)
    }
}

/// Converts a `Guard`, a `PoolGuard` or a leader's `Term`, async or blocking.
impl<T: AsHold> From<&T> for Sequencer {
    fn from(holder: &T) -> Self {
        let (lease, mode) = holder.as_hold();
        Self::from_lease(lease, mode)
    }
}

impl From<&Self> for Sequencer {
    fn from(other: &Self) -> Self {
        other.clone()
    }
}

impl fmt::Display for Sequencer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = match self.mode {
            Mode::Exclusive => "exclusive",
            Mode::Shared => "shared",
        };
        write!(f, "{mode}:")?;
        self.ancestors.iter().try_for_each(|ancestor| write!(f, "{}/", ancestor.token))?;
        write!(f, "{}:{}", self.token, utf8_percent_encode(self.name.as_str(), ESCAPED))
    }
}

impl FromStr for Sequencer {
    type Err = leasehold_core::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let form = |what: &str| {
            invalid("sequencer", format!("{what}; a sequencer looks like `exclusive:34:inventory/42`"))
        };
        let mut parts = text.splitn(3, ':');
        let mode = match parts.next() {
            Some("exclusive") => Mode::Exclusive,
            Some("shared") => Mode::Shared,
            _ => return Err(form("it begins with neither `exclusive:` nor `shared:`")),
        };
        let parse = |digits: &str| {
            let number = digits.parse().ok().filter(|_| digits.bytes().all(|b| b.is_ascii_digit()));
            number.and_then(Token::new).ok_or_else(|| form("its token is not a number from 1 to 2^53 - 1"))
        };
        let mut tokens = parts.next().unwrap_or_default().rsplit('/');
        let token = parse(tokens.next().unwrap_or_default())?;
        let name = parts.next().ok_or_else(|| form("it has no name"))?;
        let name = percent_decode_str(name).decode_utf8().map_err(|_| form("its name is not UTF-8"))?;
        let mut sequencer = Self::new(Name::new(&name)?, token, mode);
        let mut slashes = name.rmatch_indices('/').take(DEPTH_MAX);
        for digits in tokens {
            let (end, _) =
                slashes.next().ok_or_else(|| form("it has more tokens than its name can have ancestors"))?;
            sequencer.ancestors.insert(0, Self::new(Name::new(&name[..end])?, parse(digits)?, Mode::Shared));
        }
        Ok(sequencer)
    }
}

impl Serialize for Sequencer {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Sequencer {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sequencer(name: &str) -> Sequencer {
        Sequencer::new(Name::new(name).unwrap(), Token::new(34).unwrap(), Mode::Exclusive)
    }

    #[test]
    fn text_and_back() {
        for name in ["inventory/42", "a:b:c", "50 %", "%41", "Größe", "{tag}", "\u{1f512}"] {
            let before = sequencer(name);
            let text = before.to_string();
            assert!(text.bytes().all(|b| b.is_ascii_graphic()), "{text}");
            assert_eq!(text.parse::<Sequencer>().unwrap(), before);
        }
        assert_eq!(sequencer("a b").to_string(), "exclusive:34:a%20b");
    }

    #[test]
    fn the_text_has_the_tokens_of_the_ancestors() {
        let text = "exclusive:12/7/34:shop/warehouse/eu/berlin";
        let node: Sequencer = text.parse().unwrap();
        let ancestors: Vec<_> = node.ancestors().iter().map(Sequencer::to_string).collect();
        assert_eq!(ancestors, ["shared:12:shop/warehouse", "shared:7:shop/warehouse/eu"]);
        assert_eq!((node.token().get(), node.to_string().as_str()), (34, text));
    }

    #[test]
    fn what_is_none_is_refused_with_what_to_write() {
        for bad in [
            "",
            "34",
            "exclusive",
            "exclusive:34",
            "exclusive:34:",
            "exclusive:0:x",
            "exclusive:-1:x",
            "exclusive:+1:x",
            "exclusive::x",
            "exclusive:9007199254740992:x",
            "both:1:x",
            "shared:1:%ff",
            "shared:1:%00",
            "exclusive:1/2:x",
            "exclusive:1/2:/x",
            "exclusive:/2:a/x",
            "exclusive:1/:a/x",
            &format!("exclusive:{}1:{}x", "1/".repeat(DEPTH_MAX + 1), "a/".repeat(DEPTH_MAX + 1)),
        ] {
            let error = bad.parse::<Sequencer>().unwrap_err();
            assert_eq!(error.kind(), leasehold_core::ErrorKind::InvalidInput, "{bad}");
        }
        assert_eq!(
            "34".parse::<Sequencer>().unwrap_err().to_string(),
            "it begins with neither `exclusive:` nor `shared:`; a sequencer looks like `exclusive:34:inventory/42`"
        );
    }
}
