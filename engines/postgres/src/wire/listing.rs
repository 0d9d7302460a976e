//! The statements that list holders and waiters.
//!
//! Each result has at least one row. Its column `unchanged` says whether the database is still the one that the session has
//! checked, and its first column is null if there is nothing else to report.

use crate::schema::Checked;

/// A listing that reads fewer rows than this may share a connection with other requests. Finding the names among so many rows
/// takes up to 30 ms with an ICU collation, and reading the queues of a full page about 20 ms.
const FEW_ROWS: usize = 5000;

/// The texts of the statements, for one database.
pub(crate) struct Statements {
    /// Searches the names that are at least `$1`, and are below `$2`.
    bounded: Search,
    /// Searches the names that are at least `$1`.
    to_end: Search,
    /// Returns the unexpired claims of the locks in the array `$1`, and the rows that other programs have for them in
    /// `distributed_locks`. A holder is listed only if its lock's row in `distributed_locks` confirms it.
    pub(crate) queues: String,
}

/// The statements for a range of names.
pub(crate) struct Search {
    /// Returns whether finding all those names reads [many rows](FEW_ROWS).
    pub(crate) is_large: String,
    /// Returns in order the first `$3` names in use.
    pub(crate) names: String,
}

impl Statements {
    pub(crate) fn search(&self, is_bounded: bool) -> &Search {
        if is_bounded { &self.bounded } else { &self.to_end }
    }

    pub(crate) fn new(Checked { locks, claims, baseline, limits, .. }: &Checked) -> Self {
        let checked = |rows: &str, order: &str| {
            let unchanged = &baseline.unchanged;
            format!(
                "SELECT found.*, unchanged FROM (SELECT {unchanged} AS unchanged) server LEFT JOIN ({rows}) found ON true {order}"
            )
        };
        // PostgreSQL uses an index only for the column's own collation, even if another one sorts in the same way. If that
        // collation does not sort by bytes, no index can find the next names, and the statement reads the whole table.
        let lock_name = if limits.is_byte_ordered { "lock_name" } else { "lock_name COLLATE \"C\"" };
        let search = |is_bounded: bool| {
            let below = |name: &str| if is_bounded { format!("AND {name} < $2") } else { String::new() };
            let rows = format!("
                (SELECT lock_name COLLATE \"C\" AS name FROM {locks}
                  WHERE {lock_name} >= $1 {} AND (expires_at > clock_timestamp()) IS NOT FALSE ORDER BY {lock_name} LIMIT $3)
                UNION
                (SELECT DISTINCT name FROM {claims} WHERE name >= $1 {} AND deadline > clock_timestamp() ORDER BY name LIMIT $3)
                ORDER BY name LIMIT $3", below(lock_name), below("name"));
            // Without `ORDER BY`, the planner may look for the range's rows by a scan of the whole table.
            let in_range = format!("WHERE lock_name >= $1 {} ORDER BY lock_name", below("lock_name"));
            let is_large = format!("
                SELECT count(*) >= {FEW_ROWS}
                  FROM ((SELECT FROM {locks} {} LIMIT {FEW_ROWS})
                        UNION ALL (SELECT FROM {claims} WHERE name >= $1 {} ORDER BY name LIMIT {FEW_ROWS}) LIMIT {FEW_ROWS}) few",
                if limits.is_byte_ordered { &in_range } else { "" }, below("name"));
            Search { is_large: checked(&is_large, ""), names: checked(&rows, "ORDER BY name") }
        };
        Self {
            bounded: search(true),
            to_end: search(false),
            queues: checked(&queues(locks, claims), "ORDER BY name COLLATE \"C\", id <> '', token, seq"),
        }
    }
}

/// The lowest text above all that begin with `prefix`; `None` if there is none.
pub(crate) fn end_of(prefix: &str) -> Option<String> {
    let (at, last) = prefix.char_indices().rfind(|(_, c)| *c < char::MAX)?;
    Some(format!("{}{}", &prefix[..at], (last..=char::MAX).nth(1)?))
}

/// Reads each lock by its name, so that the cost does not depend on the planner's choice of a join.
fn queues(locks: &str, claims: &str) -> String {
    format!("
    SELECT name, id, capacity, weight, token, (extract(epoch FROM now() - joined) * 1000000)::bigint,
           coalesce((extract(epoch FROM until - now()) * 1000000)::bigint, 0), revoked, owner, payload, kept, seq
      FROM unnest($1) wanted (name), LATERAL (
        WITH row AS (
            SELECT coalesce(owner_id, '?') AS owner_id,
                   CASE WHEN expires_at < now() + interval '1 year' THEN expires_at END AS expires_at, -- or it has none
                   coalesce(created_at, now()) AS created_at
              FROM {locks} WHERE lock_name = wanted.name AND (expires_at > clock_timestamp()) IS NOT FALSE
        ), ours AS (
            SELECT seq, id, capacity, weight, ttl, at_least, token, joined, deadline, revoked, owner, payload,
                   revoked AND deadline <= keep_until AS kept
              FROM {claims} c
             WHERE c.name = wanted.name AND c.deadline > clock_timestamp()
               AND (c.token IS NULL OR (SELECT owner_id FROM row) IN ('leasehold:' || c.id, 'leasehold:shared'))
            UNION ALL
            -- An uncontended claim is stored only in its lock's row, as `leasehold:ID TOKEN CAPACITY WEIGHT TTL OWNER`.
            SELECT a[2]::bigint, substr(a[1], 11), a[3]::int, a[4]::int, a[5]::bigint * interval '1 microsecond', '0', a[2]::bigint,
                   created_at, expires_at, false, array_to_string(a[6:], ' '), NULL, false
              FROM (SELECT *, string_to_array(owner_id, ' ') AS a FROM row
                     WHERE owner_id COLLATE \"C\" ~ '^leasehold:[0-9a-f]+ [0-9]+ [0-9]+ [0-9]+ [0-9]+ ' OFFSET 0) r
        )
        SELECT seq, id, capacity, weight, token, joined, least(deadline, now() + greatest(ttl, at_least)) AS until,
               revoked, owner, payload, kept
          FROM ours
        UNION ALL
        SELECT 0, '', coalesce((SELECT min(capacity) FROM ours), 1), coalesce((SELECT min(capacity) FROM ours), 1), NULL,
               created_at, expires_at, false, owner_id, NULL, false
          FROM row WHERE NOT starts_with(owner_id, 'leasehold:')
      ) queue")
}
