-- Fast path for renewals of distinct locks. `list` is `[["NAME","ID",TTL],...]`, with names and ids in hexadecimal and TTLs
-- in microseconds. Returns the state of each renewed claim, by its index in the list. The client sends the others to
-- `leasehold_work`: those whose row is locked, and those whose queue needs more work.
-- The index is forced because after one long queue, the statistics favor a scan of the table for each claim.
/*!80000 DROP PROCEDURE IF EXISTS leasehold_renew */ /*M!100300 DO 0 */
;;
CREATE /*M!100300 OR REPLACE */ PROCEDURE leasehold_renew(list LONGTEXT CHARACTER SET utf8mb4)
MODIFIES SQL DATA
SQL SECURITY INVOKER
BEGIN
    DECLARE waiting_ttl BIGINT DEFAULT 5000000;
    DECLARE ours LONGTEXT CHARACTER SET utf8mb4;
    DECLARE at BIGINT;
    SELECT GROUP_CONCAT(j.nth) INTO ours
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) CHARACTER SET ascii PATH '$[0]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
       FOR UPDATE /*!80000 OF l */ SKIP LOCKED;
    -- Read the clock after locking, so that it is later than for the previous transaction on these rows.
    SET at = CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED);
    -- The result does not depend on the order in which the server evaluates these assignments.
    UPDATE JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) CHARACTER SET ascii PATH '$[0]',
                                            id CHAR(32) CHARACTER SET utf8mb4 PATH '$[1]', ttl BIGINT PATH '$[2]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
      LEFT JOIN leasehold_claim c FORCE INDEX (PRIMARY) ON c.name = l.lock_name AND c.id = UNHEX(j.id)
       SET l.expires_at = IF(c.held IS FALSE, l.expires_at,
                             FROM_UNIXTIME(GREATEST(COALESCE(c.deadline, 0), at + j.ttl) * 0.000001)),
           c.deadline = GREATEST(c.deadline, at + IF(c.held, j.ttl, LEAST(j.ttl, waiting_ttl))), c.ttl = GREATEST(c.ttl, j.ttl)
     WHERE FIND_IN_SET(j.nth, ours) AND l.expires_at > FROM_UNIXTIME(at * 0.000001)
       AND IF(c.id IS NULL, LEFT(l.owner_id, {TTL_END}) = CONCAT('leasehold:', j.id, ' ', LPAD(j.ttl, {TTL_DIGITS}, '0')) COLLATE utf8mb4_bin
                            AND l.expires_at <= FROM_UNIXTIME((at + j.ttl) * 0.000001),
              (NOT c.held OR l.owner_id = CONCAT('leasehold:', j.id) COLLATE utf8mb4_bin)
              AND NOT c.revoked AND c.deadline > at AND c.deadline <= at + GREATEST(c.ttl, c.at_least));
    IF EXISTS (SELECT 1
                 FROM JSON_TABLE(list, '$[*]' COLUMNS (name VARCHAR(510) CHARACTER SET ascii PATH '$[0]',
                                                       id CHAR(32) CHARACTER SET utf8mb4 PATH '$[1]')) j
                 STRAIGHT_JOIN leasehold_claim c FORCE INDEX (PRIMARY)
                   ON c.name = UNHEX(j.name) AND c.id = UNHEX(j.id) AND NOT c.held) THEN
        CALL leasehold_await(at);
    END IF;
    SELECT j.nth, IF(c.held IS FALSE, 'queued', 'held'),
           CASE c.held WHEN TRUE THEN c.seq
                       WHEN FALSE THEN (SELECT COUNT(*) FROM leasehold_claim o FORCE INDEX (PRIMARY)
                                         WHERE o.name = c.name AND o.seq < c.seq)
                       ELSE CAST(SUBSTRING(l.owner_id, {TOKEN}) AS SIGNED) END,
           IF(c.held, NULL, (SELECT MIN(o.deadline) FROM leasehold_claim o FORCE INDEX (PRIMARY)
                              WHERE o.name = c.name AND o.seq < c.seq) - at)
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) CHARACTER SET ascii PATH '$[0]',
                                            id CHAR(32) CHARACTER SET utf8mb4 PATH '$[1]', ttl BIGINT PATH '$[2]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
      LEFT JOIN leasehold_claim c FORCE INDEX (PRIMARY) ON c.name = l.lock_name AND c.id = UNHEX(j.id)
     WHERE FIND_IN_SET(j.nth, ours) AND l.expires_at > FROM_UNIXTIME(at * 0.000001)
       AND IF(c.id IS NULL, LEFT(l.owner_id, {TTL_END}) = CONCAT('leasehold:', j.id, ' ', LPAD(j.ttl, {TTL_DIGITS}, '0')) COLLATE utf8mb4_bin
                            AND l.expires_at = FROM_UNIXTIME((at + j.ttl) * 0.000001),
              NOT c.revoked AND c.deadline >= at + LEAST(j.ttl, waiting_ttl) AND c.deadline <= at + GREATEST(c.ttl, c.at_least)
              -- A waiter needs `leasehold_work` if a claim ahead has ended, or has a deadline from before the clock was set
              -- back.
              AND IF(c.held, l.owner_id = CONCAT('leasehold:', j.id) COLLATE utf8mb4_bin,
                     (SELECT MIN(o.deadline > at AND o.deadline <= at + GREATEST(o.ttl, o.at_least)
                                 AND (NOT o.held OR l.owner_id IN ('leasehold:shared', CONCAT('leasehold:', LOWER(HEX(o.id))))))
                             AND MAX(o.held)
                        FROM leasehold_claim o FORCE INDEX (PRIMARY) WHERE o.name = c.name AND o.seq < c.seq)));
END
;;
