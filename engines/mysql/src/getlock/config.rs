//! The options of the `GET_LOCK` engine.

use leasehold_core::Result;
use leasehold_core::url::EngineUrl;

use crate::config::refuse;

/// The default of [`Config::waiters`].
const WAITERS: usize = 8;

/// Which server to use, and how many connections may wait there for locks.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The server. Its `database`, `listen` and `max_connections` do not affect the locks.
    pub server: crate::Config,
    /// The maximum number of connections that block in `GET_LOCK`, or hold a lock that they got that way. Any further
    /// waiters poll.
    pub waiters: usize,
}

impl Config {
    /// The defaults for this server.
    pub fn new(server: crate::Config) -> Self {
        Self { server, waiters: WAITERS }
    }

    /// Parses `mysql+getlock://USER:PASSWORD@HOST:PORT`, or the same with `mariadb+getlock:`. The options are `waiters`, and
    /// those of [`crate::Config::from_url`] except `listen` and `max_connections`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for a malformed URL or an unknown option.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let waiters = match url.take("waiters").map(|count| (count.parse(), count)) {
            None => WAITERS,
            Some((Ok(count @ 1..=1000), _)) => count,
            Some((_, text)) => {
                return Err(refuse(format!("`waiters={text}` is not a number from 1 to 1000")));
            }
        };
        if url.take("listen").is_some() {
            return Err(refuse("`listen` applies only to `mysql://`; remove it"));
        }
        if url.take("max_connections").is_some() {
            return Err(refuse("`max_connections` applies only to `mysql://`; use `waiters`"));
        }
        Ok(Self { waiters, ..Self::new(crate::Config::read(url, false)?) })
    }
}
