//! The lock space's setting: a reserved row of `leasehold_claim`, which every role that takes locks may read and write.

use leasehold_core::Result;
use leasehold_core::engine::Swap;

use crate::connect::READ_ONLY;
use crate::connection::Checked;
use crate::engine::Inner;
use crate::error;
use crate::sql::literal;

/// No lock has a name with a control character.
const NAME: &str = r"E'\001setting'";

/// A pooled session has the role's settings.
const DURABLE: &str = "
    SELECT set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true);";

/// Applies `change` and returns the value, in one transaction on the primary.
pub(crate) async fn swap(inner: &Inner, change: Option<&Swap>) -> Result<Option<String>> {
    let (context, slot) = (&inner.context, &inner.slots[0]);
    let (mut session, mut replaced) = (slot.session().await?, false);
    loop {
        let sql = statements(&session.checked, change);
        let Some(row) = context.in_time(context.query_one(&session.connection.client, &sql)).await else {
            slot.forget(&session);
            return Err(error::late("setting", &context.address));
        };
        let row = row.map_err(|e| {
            if error::is_of_the_server(&e) {
                slot.forget(&session);
            }
            session.connection.error("setting", &context.address, e)
        })?;
        if row.is("current") {
            return Ok(row.text("value").map(str::to_owned));
        }
        if std::mem::replace(&mut replaced, true) {
            return Err(error::unstable("setting", &context.address));
        }
        session = slot.replace(&session).await?;
    }
}

/// The last row has the `value`, and `current`: whether this is still the primary that the session has checked.
fn statements(checked: &Checked, change: Option<&Swap>) -> String {
    let (claims, unchanged) = (&checked.claims, &checked.baseline.unchanged);
    let read = format!(
        "SELECT {unchanged} AND NOT ({READ_ONLY}) AS current, (SELECT payload FROM {claims} WHERE name = {NAME}) AS value"
    );
    let Some(Swap { expected, new }) = change else { return read };
    let new = literal(new);
    // Listings skip a claim that has a token and no row in `distributed_locks`. Cleanup skips one that never expires.
    let write = match expected.as_deref().map(literal) {
        None => format!(
            "INSERT INTO {claims} (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, token,
                                   revoked, owner, payload)
             SELECT {NAME}, 1, '', '', 1, 1, '0', '0', now(), 'infinity', now(), 1, false, 'leasehold setting: do not delete', {new}
              WHERE {unchanged} ON CONFLICT DO NOTHING"
        ),
        Some(expected) => {
            format!("UPDATE {claims} SET payload = {new} WHERE name = {NAME} AND payload = {expected} AND {unchanged}")
        }
    };
    format!("{DURABLE} {write}; {read}")
}
