//! The mark at the start of a reservation's payload: `#leasehold-reservation[@STAMP][/POOL][:OWNER_ID]`. The caller's text follows the
//! first space. Only the lock service adds a stamp, which stands for a principal. `POOL` is the length of the pool's name in bytes.

use percent_encoding::percent_decode_str;

use crate::claim::{Meta, RESERVATION_MARK};
use crate::error::{Error, ErrorKind, Result};

/// The longest owner id, in bytes of UTF-8.
pub const OWNER_ID_BYTES_MAX: usize = 200;

/// An owner id as a mark has it, with spaces and percent signs escaped.
#[derive(Clone, Debug)]
pub(super) struct OwnerId(String);

impl OwnerId {
    pub(super) fn new(id: &str) -> Result<Self> {
        let why = if id.trim().is_empty() {
            "the owner id is empty; check that the variable it comes from is set".to_owned()
        } else if id.len() > OWNER_ID_BYTES_MAX {
            format!("an owner id of {} bytes is over the limit of {OWNER_ID_BYTES_MAX}; shorten it", id.len())
        } else if id.contains(char::is_control) {
            "the owner id has a control character, such as a line break; remove it".to_owned()
        } else {
            return Ok(Self(id.replace('%', "%25").replace(' ', "%20")));
        };
        Err(Error::new(ErrorKind::InvalidInput, "reservation", why))
    }

    pub(super) fn escaped(&self) -> &str {
        &self.0
    }

    /// The mark of a reservation with this id. `pool` is the name of the pool that makes it.
    pub(super) fn mark(&self, pool: Option<&str>) -> String {
        let pool = pool.map(|name| format!("/{}", name.len())).unwrap_or_default();
        format!("{RESERVATION_MARK}{pool}:{}", self.0)
    }
}

/// The mark of a reservation that has an owner id.
pub(crate) struct IdMark<'a> {
    /// Whether it has a stamp. A listing shows none for the caller's own principal, so the id is then another's.
    is_stamped: bool,
    pub(super) pool_len: Option<usize>,
    id: &'a str,
}

impl<'a> IdMark<'a> {
    pub(crate) fn of(payload: Option<&'a str>) -> Option<Self> {
        let mark = payload?.strip_prefix(RESERVATION_MARK)?.split(' ').next()?;
        let (head, id) = mark.split_once(':')?;
        let pool_len = head.split_once('/').and_then(|(_, len)| len.parse().ok());
        Some(Self { is_stamped: head.starts_with('@'), pool_len, id })
    }

    pub(super) fn is(&self, id: &OwnerId) -> bool {
        !self.is_stamped && self.id == id.0
    }

    pub(super) fn owner_id(&self) -> String {
        percent_decode_str(self.id).decode_utf8_lossy().into_owned()
    }
}

/// Keeps the owner id of another principal's reservation from matching the caller's, by adding an empty stamp.
pub fn hide_owner_id(meta: &mut Meta) {
    if IdMark::of(meta.payload.as_deref()).is_some_and(|mark| !mark.is_stamped) {
        let stamped = format!("{RESERVATION_MARK}@");
        meta.payload = meta.payload.as_ref().map(|text| text.replacen(RESERVATION_MARK, &stamped, 1).into());
    }
}
