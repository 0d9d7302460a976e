-- Fast path for joins of distinct locks that each have one uncontended holder. `list` is `[["NAME","ID"],...]`, in
-- hexadecimal. Returns each queued claim by its index in the list, with the time until the holder expires. The client sends
-- the others to `leasehold_work`.
/*!80000 DROP PROCEDURE IF EXISTS leasehold_follow */ /*M!100300 DO 0 */
;;
CREATE /*M!100300 OR REPLACE */ PROCEDURE leasehold_follow(
    caller       BINARY(16),
    list        LONGTEXT CHARACTER SET utf8mb4,
    for_ttl     BIGINT,
    of_capacity INT,
    by_owner    TEXT CHARACTER SET utf8mb4
)
MODIFIES SQL DATA
SQL SECURITY INVOKER
BEGIN
    DECLARE waiting_ttl BIGINT DEFAULT 5000000;
    DECLARE ours LONGTEXT CHARACTER SET utf8mb4;
    DECLARE at BIGINT;
    SELECT GROUP_CONCAT(j.nth) INTO ours
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) CHARACTER SET ascii PATH '$[0]',
                                            id CHAR(32) CHARACTER SET utf8mb4 PATH '$[1]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
     WHERE l.owner_id LIKE 'leasehold:% %' AND SUBSTRING(l.owner_id, {ID}) <> j.id COLLATE utf8mb4_bin
       AND CAST(SUBSTRING(l.owner_id, {CAPACITY}) AS SIGNED) = of_capacity AND l.expires_at > SYSDATE(6)
       AND l.expires_at <= SYSDATE(6) + INTERVAL CAST(SUBSTRING(l.owner_id, {TTL}) AS SIGNED) MICROSECOND
       FOR UPDATE /*!80000 OF l */ SKIP LOCKED;
    SET at = CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED);
    INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, held,
                                 revoked, owner)
    SELECT lock_name, SUBSTRING(owner_id, {TOKEN}), UNHEX(CONVERT(SUBSTRING(owner_id, {ID}) USING ascii)), '',
           of_capacity, of_capacity, SUBSTRING(owner_id, {TTL}), 0, CAST(UNIX_TIMESTAMP(created_at) * 1000000 AS SIGNED),
           CAST(UNIX_TIMESTAMP(expires_at) * 1000000 AS SIGNED), 0, TRUE, FALSE, SUBSTRING(owner_id, {OWNER})
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) CHARACTER SET ascii PATH '$[0]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
     WHERE FIND_IN_SET(j.nth, ours);
    INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, held,
                                 revoked, owner)
    SELECT UNHEX(j.name), /*M!100300 NEXTVAL(leasehold_token) */ /*!80000 NULL */, UNHEX(j.id), caller, of_capacity, of_capacity,
           for_ttl, 0, at, at + LEAST(for_ttl, waiting_ttl), 0, FALSE, FALSE, by_owner
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) CHARACTER SET ascii PATH '$[0]',
                                            id CHAR(32) CHARACTER SET utf8mb4 PATH '$[1]')) j
     WHERE FIND_IN_SET(j.nth, ours);
    UPDATE JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) CHARACTER SET ascii PATH '$[0]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
       SET l.owner_id = LEFT(l.owner_id, {ID_END})
     WHERE FIND_IN_SET(j.nth, ours);
    IF ours IS NOT NULL THEN
        CALL leasehold_await(at);
    END IF;
    SELECT j.nth, 'queued', 1, CAST(UNIX_TIMESTAMP(l.expires_at) * 1000000 AS SIGNED) - at
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) CHARACTER SET ascii PATH '$[0]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
     WHERE FIND_IN_SET(j.nth, ours);
END
;;
