//! The statement that lists holders and waiters.

use crate::schema::Location;
use crate::schema::tokens::Baseline;

/// The statement that lists unexpired claims, and the rows that other programs have in `distributed_locks`. A holder is
/// listed only if its lock's row in `distributed_locks` confirms it. The result always has at least one row, whose last
/// column says whether the database is still the one that the session has checked.
pub(crate) fn statement(location: &Location, baseline: &Baseline) -> String {
    let (locks, claims, unchanged) =
        (&location.locks, location.qualified("leasehold_claim"), &baseline.unchanged);
    format!("
    WITH row AS (
        SELECT lock_name COLLATE \"C\" AS name, coalesce(owner_id, '?') AS owner_id,
               CASE WHEN expires_at < now() + interval '1 year' THEN expires_at END AS expires_at, -- or it has none
               coalesce(created_at, now()) AS created_at
          FROM {locks}
         WHERE (expires_at > clock_timestamp()) IS NOT FALSE AND lock_name COLLATE \"C\" >= $1 AND starts_with(lock_name, $1)
           AND ($2::text IS NULL OR lock_name COLLATE \"C\" > $2)
    ), ours AS (
        SELECT name, seq, id, capacity, weight, ttl, at_least, token, joined, deadline, revoked, owner, payload
          FROM {claims} c
         WHERE c.deadline > clock_timestamp() AND c.name >= $1 AND starts_with(c.name, $1)
           AND ($2::text IS NULL OR c.name > $2)
           AND (c.token IS NULL OR EXISTS (
                SELECT FROM row r WHERE r.name = c.name AND r.owner_id IN ('leasehold:' || c.id, 'leasehold:shared')))
        UNION ALL
        SELECT r.name, a[2]::bigint, a[1], a[3]::int, a[4]::int, a[5]::bigint * interval '1 microsecond', '0', a[2]::bigint,
               r.created_at, r.expires_at, false, a[6], NULL
          FROM row r, regexp_match(r.owner_id, '^leasehold:([0-9a-f]+) ([0-9]+) ([0-9]+) ([0-9]+) ([0-9]+) (.*)$') a
         WHERE a IS NOT NULL
    ), stands AS (
        SELECT name, seq, id, capacity, weight, token, joined, least(deadline, now() + greatest(ttl, at_least)) AS until,
               revoked, owner, payload
          FROM ours
        UNION ALL
        SELECT r.name, 0, '', coalesce((SELECT min(capacity) FROM ours o WHERE o.name = r.name), 1),
               coalesce((SELECT min(capacity) FROM ours o WHERE o.name = r.name), 1), NULL, r.created_at, r.expires_at, false,
               r.owner_id, NULL
          FROM row r WHERE NOT starts_with(r.owner_id, 'leasehold:')
    )
    SELECT name, id, capacity, weight, token, (extract(epoch FROM now() - joined) * 1000000)::bigint,
           coalesce((extract(epoch FROM until - now()) * 1000000)::bigint, 0), revoked, owner, payload, unchanged
      FROM (SELECT {unchanged} AS unchanged) server
      LEFT JOIN (SELECT * FROM stands WHERE name IN (SELECT DISTINCT name FROM stands ORDER BY name LIMIT $3)) page ON true
     ORDER BY name, id <> '', token, seq")
}
