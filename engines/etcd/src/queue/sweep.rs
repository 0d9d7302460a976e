//! The sweep: the periodic check of which claims a session still has in etcd.

use futures_util::{StreamExt, TryStreamExt, stream};
use hashbrown::HashSet;
use leasehold_core::kit::ordered::store::Owned;
use leasehold_core::{ClaimId, Result, Token};

use super::state::{Inner, SWEEP_READS_MAX};
use crate::schema::keys::{KeyKind, contender_id};
use crate::schema::record::Record;
use crate::wire::messages::{LeaseTimeToLiveRequest, revision};
use crate::{error, wire};

impl Inner {
    pub(crate) async fn owned(&self, lease: i64) -> Result<Vec<Owned>> {
        let answer = self.connection.call("sweep", LeaseTimeToLiveRequest { id: lease, keys: true }).await?;
        self.connection.observe_revision(revision(answer.header));
        if answer.ttl < 0 {
            self.forget(lease);
            return Err(error::lease_ended("sweep", lease));
        }
        let keys = answer.keys.into_iter().filter_map(|key| String::from_utf8(key).ok());
        let keys: HashSet<String> = keys.collect();
        // Wake this client's waiters behind any of the session's keys that have vanished. They wait for a release by
        // this client, which does not happen if another client deleted the key.
        self.claims.record_missing(self.connection.env.now(), |key| {
            self.is_contender_of(key, lease) && !keys.contains(key)
        });
        let notified: Vec<_> =
            keys.iter().filter_map(|key| self.connection.keys.notified_claim(lease, key)).collect();
        let owned = stream::iter(keys).map(|key| self.contender(lease, key, &notified));
        let owned = owned.buffer_unordered(SWEEP_READS_MAX).try_filter_map(async |owned| Ok(owned));
        owned.try_collect().await
    }

    /// Identifies the claim that owns `key`. `None` if the key is not a contender of this session. `notified` lists the
    /// claims that were revoked or evicted.
    async fn contender(&self, lease: i64, key: String, notified: &[ClaimId]) -> Result<Option<Owned>> {
        let Some((name, KeyKind::Claim(of, first))) = self.connection.keys.read(&key) else {
            return Ok(None);
        };
        if of != lease {
            return Ok(None);
        }
        let (id, token) = match self.claims.claim(&key, self.connection.env.now()) {
            Some(claim) => (claim, None),
            // A delayed join may have created the key, so read its claim and token from etcd.
            None => match self.connection.call("sweep", wire::one(&key)).await?.kvs.first() {
                Some(kv) => {
                    let id = Record::read(&kv.value).and_then(|record| record.reused_by()).unwrap_or(first);
                    self.claims.record_created(&key, id, kv.create_revision);
                    (id, u64::try_from(kv.create_revision).ok().and_then(Token::new))
                }
                None => return Ok(None),
            },
        };
        let key = contender_id(&key, Some(id).filter(|id| *id != first));
        Ok(Some(Owned { name, key, id, token, revoked: notified.contains(&id) }))
    }
}
