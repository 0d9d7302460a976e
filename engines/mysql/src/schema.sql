-- Creates or upgrades leasehold's tables and procedures in MySQL or MariaDB. Run it with the command-line client, which
-- understands DELIMITER, in the database for the locks. It is safe to run again, and keeps the locks that are held. MySQL
-- cannot replace a procedure, so there the script drops and recreates each one, which also drops its grants: stop the
-- clients first, and repeat the grants afterwards. The procedures run with the caller's privileges. A user that takes locks
-- needs only these grants:
--   GRANT SELECT, INSERT, UPDATE, DELETE ON distributed_locks TO USER;
--   GRANT SELECT, INSERT, UPDATE, DELETE ON leasehold_claim TO USER;
--   GRANT SELECT, INSERT, DELETE ON leasehold_note TO USER;
--   GRANT SELECT ON leasehold_schema TO USER;
--   GRANT SELECT, INSERT ON leasehold_token TO USER; -- MariaDB only
--   GRANT SELECT, INSERT ON leasehold_wait TO USER; -- MariaDB only
--   GRANT EXECUTE ON PROCEDURE leasehold_work TO USER;
--   GRANT EXECUTE ON PROCEDURE leasehold_renew TO USER;
--   GRANT EXECUTE ON PROCEDURE leasehold_follow TO USER;
--   GRANT EXECUTE ON PROCEDURE leasehold_await TO USER;
--   GRANT EXECUTE ON PROCEDURE leasehold_hear TO USER;
DELIMITER ;;
SET NAMES utf8mb4 COLLATE utf8mb4_general_ci
;;
SET SESSION sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', completion_type = 0
;;
-- Terms: a claim is one client's request for a lock, either held or waiting. It expires unless the client renews it within
-- its TTL (time to live). To join is to add a claim to the lock's queue. A lock has a capacity, and a claim takes a weight
-- of it; the two are equal for an exclusive lock. A fencing token is a number that increases with each holder.
--
-- One row for each lock that is in use. Other applications can share this table: one that locks with INSERT IGNORE, and
-- deletes only its own and expired rows, excludes leasehold and is excluded by it. leasehold sets owner_id to one of:
-- * `leasehold:ID TTL CAPACITY TOKEN OWNER`, at fixed offsets, for an uncontended claim that is stored only here
-- * `leasehold:ID` for an exclusive holder that is in leasehold_claim
-- * `leasehold:shared` for readers or semaphore holders that are in leasehold_claim
-- lock_name is binary, because a text collation can ignore case, accents and trailing spaces.
CREATE TABLE IF NOT EXISTS distributed_locks (
    lock_name  VARBINARY(255) NOT NULL PRIMARY KEY,
    owner_id   VARCHAR(255)   NOT NULL,
    expires_at TIMESTAMP(6)   NOT NULL DEFAULT CURRENT_TIMESTAMP(6),
    created_at TIMESTAMP(6)   NOT NULL DEFAULT CURRENT_TIMESTAMP(6)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
;;
-- MariaDB only: issues the fencing tokens. MySQL has no sequences, and uses AUTO_INCREMENT in leasehold_claim. Each cached
-- range is logged before its first value is used, so no token is issued twice.
/*M!100300 CREATE SEQUENCE IF NOT EXISTS leasehold_token MAXVALUE 9007199254740991 INCREMENT BY 0 CACHE 1000 ENGINE = InnoDB */
/*!80000 DO 0 */
;;
-- MariaDB only: an upper bound on the deadlines of all waiting claims, in microseconds since 1970. After that time, a
-- client that finds a lock free can skip the check for a queue. It is a sequence because that only increases and is cheap
-- to read. Galera accepts a cached sequence only with INCREMENT BY 0, which stands for `auto_increment_increment`.
/*M!100300 CREATE SEQUENCE IF NOT EXISTS leasehold_wait MAXVALUE 9007199254740991 INCREMENT BY 0 CACHE 1000 ENGINE = InnoDB */
/*!80000 DO 0 */
;;
-- The queues: all waiting claims, and the holders that are not stored in distributed_locks alone. Durations are in
-- microseconds, and times in microseconds since 1970.
CREATE TABLE IF NOT EXISTS leasehold_claim (
    name       VARBINARY(255) NOT NULL,
    seq        BIGINT         NOT NULL /*!80000 AUTO_INCREMENT */, -- position in the queue, and the fencing token
    id         BINARY(16)     NOT NULL,
    peer       BINARY(16)     NOT NULL, -- the client to notify of a grant; the lowest bit is set if it listens
    capacity   INT            NOT NULL,
    weight     INT            NOT NULL,
    ttl        BIGINT         NOT NULL, -- the longest TTL requested so far
    at_least   BIGINT         NOT NULL,
    joined     BIGINT         NOT NULL,
    deadline   BIGINT         NOT NULL,
    keep_until BIGINT         NOT NULL, -- the end of the minimum hold (at_least)
    held       BOOLEAN        NOT NULL,
    revoked    BOOLEAN        NOT NULL,
    owner      TEXT           NOT NULL,
    payload    TEXT,
    PRIMARY KEY (name, seq)
    /*!80000 , KEY (seq) */
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
;;
-- Notifications: each row tells a client (peer) that its waiting claim was granted. The client deletes the rows that it
-- reads.
CREATE TABLE IF NOT EXISTS leasehold_note (
    peer    BINARY(16) NOT NULL,
    token   BIGINT     NOT NULL,
    id      BINARY(16) NOT NULL,
    written BIGINT     NOT NULL,
    PRIMARY KEY (peer, token)
) ENGINE = InnoDB
;;
-- Advances `leasehold_wait` past the deadline of a waiting claim. Every transaction that adds or renews a waiting claim
-- calls it. SETVAL never lowers a sequence. On MySQL this procedure does nothing.
/*!80000 DROP PROCEDURE IF EXISTS leasehold_await */ /*M!100300 DO 0 */
;;
CREATE /*M!100300 OR REPLACE */ PROCEDURE leasehold_await(at BIGINT)
MODIFIES SQL DATA
SQL SECURITY INVOKER
BEGIN
    DECLARE waiting_ttl BIGINT DEFAULT 5000000;
    /*M!100300 IF COALESCE(@leasehold_wait, 0) <= at + waiting_ttl THEN
        EXECUTE IMMEDIATE CONCAT('DO SETVAL(leasehold_wait, ', at + 2 * waiting_ttl, ')');
        -- Set the variable only after SETVAL has succeeded, because a rollback does not reset it.
        SET @leasehold_wait = at + 2 * waiting_ttl;
    END IF; */
END
;;
-- The general procedure: applies one operation to one or more claims of one lock, in the caller's transaction. It appends
-- its result to `@leasehold_told`, as `KIND,NUMBER,ID:TOKEN ...,ID:KIND:NUMBER:SPAN ...;`. The third field lists the claims
-- that were just granted, and the fourth the state of those in `claims`. The first KIND applies to the rest of `claims`.
--
-- The row lock in distributed_locks protects the queue of that name. If another transaction has locked the row, the
-- procedure waits or reports 'busy', depending on `patience`.
/*!80000 DROP PROCEDURE IF EXISTS leasehold_work */ /*M!100300 DO 0 */
;;
CREATE /*M!100300 OR REPLACE */ PROCEDURE leasehold_work(
    verb         VARCHAR(8), -- join, refresh, release, revoke, evict
    patience     VARCHAR(4), -- if the row is locked: skip or wait; same: as the previous call for this name
    asker        BINARY(16), -- the calling client (peer)
    wanted       VARBINARY(255),
    claims       LONGTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci, -- comma-separated hexadecimal ids, in any case
    for_ttl      BIGINT,
    -- Used only by join:
    of_capacity  INT,
    of_weight    INT,
    for_at_least BIGINT,
    by_owner     TEXT CHARACTER SET utf8mb4,
    with_payload TEXT CHARACTER SET utf8mb4
)
MODIFIES SQL DATA
SQL SECURITY INVOKER
work: BEGIN
    DECLARE waiting_ttl BIGINT DEFAULT 5000000;
    DECLARE queue_max INT DEFAULT 10000;
    DECLARE shared VARCHAR(16) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin DEFAULT 'leasehold:shared';
    DECLARE at BIGINT;
    -- The row of distributed_locks before this call.
    DECLARE fresh BOOLEAN DEFAULT FALSE; -- a placeholder that this call inserted
    DECLARE old_owner VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;
    DECLARE old_end BIGINT DEFAULT 0;
    DECLARE old_id BINARY(16); -- the exclusive holder, if it is a claim of leasehold
    -- The queue: `standing` counts its claims, `holding` its holders, and `current` is its capacity. `odd` is set if a claim
    -- must be removed or shortened, and `known` if one of `claims` is already in it.
    DECLARE odd, standing, holding, current, known, renewed, ended INT DEFAULT 0;
    DECLARE taken, first_end BIGINT;
    DECLARE died LONGTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci; -- those of `claims` that were found expired or lost
    DECLARE blocked BOOLEAN; -- whether another application holds the lock
    DECLARE news BOOLEAN DEFAULT FALSE; -- whether the holders or their deadlines have changed
    DECLARE head_seq BIGINT DEFAULT 0;
    DECLARE own_seq BIGINT;
    DECLARE own_id BINARY(16) DEFAULT IF(LENGTH(claims) = 32, UNHEX(LEFT(claims, 32)), NULL); -- the claim, if `claims` has only one
    DECLARE head_weight INT;
    DECLARE head_revoked BOOLEAN;
    DECLARE head_id, head_peer BINARY(16);
    DECLARE heirs LONGTEXT CHARACTER SET utf8mb4 DEFAULT ''; -- waiting claims that this call grants the lock
    -- The new values of the row.
    DECLARE new_owner VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;
    DECLARE new_end BIGINT;
    -- The result.
    DECLARE places LONGTEXT CHARACTER SET utf8mb4 DEFAULT '';
    DECLARE kind VARCHAR(8) DEFAULT 'gone';
    DECLARE number BIGINT;
    DECLARE coming LONGTEXT CHARACTER SET utf8mb4 DEFAULT claims;
    DECLARE next_id CHAR(32) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci;

    IF patience <> 'same' THEN
        SET @leasehold_busy = FALSE;
    ELSEIF @leasehold_busy THEN
        SET @leasehold_told = CONCAT(@leasehold_told, 'busy;');
        LEAVE work;
    END IF;
    locking: LOOP
        IF patience = 'wait' THEN
            SELECT owner_id, CAST(UNIX_TIMESTAMP(expires_at) * 1000000 AS SIGNED) INTO old_owner, old_end
              FROM distributed_locks WHERE lock_name = wanted FOR UPDATE;
        ELSE
            BEGIN
                DECLARE EXIT HANDLER FOR 1205, 3572 BEGIN
                    -- With this setting, the timeout has rolled back the whole transaction.
                    /*M!100300 IF @@innodb_rollback_on_timeout THEN RESIGNAL; END IF; */
                    SET @leasehold_busy = TRUE;
                END;
                -- Not SKIP LOCKED: it would report an uncommitted row as missing, and the INSERT below would then wait for
                -- it.
                /*M!100300 SET SESSION innodb_lock_wait_timeout = 0; */
                SELECT owner_id, CAST(UNIX_TIMESTAMP(expires_at) * 1000000 AS SIGNED) INTO old_owner, old_end
                  FROM distributed_locks WHERE lock_name = wanted FOR UPDATE /*!80000 NOWAIT */;
            END;
            /*M!100300 SET SESSION innodb_lock_wait_timeout = 1; */
            IF @leasehold_busy THEN
                SET @leasehold_told = CONCAT(@leasehold_told, 'busy;');
                LEAVE work;
            END IF;
        END IF;
        IF old_owner IS NOT NULL THEN
            LEAVE locking;
        END IF;
        IF verb <> 'join' AND NOT EXISTS (SELECT 1 FROM leasehold_claim WHERE name = wanted) THEN
            SET @leasehold_told = CONCAT(@leasehold_told, 'gone;');
            LEAVE work;
        END IF;
        INSERT INTO distributed_locks (lock_name, owner_id, expires_at, created_at)
        VALUES (wanted, '', FROM_UNIXTIME(1), FROM_UNIXTIME(1)) ON DUPLICATE KEY UPDATE owner_id = owner_id;
        IF ROW_COUNT() = 1 THEN
            SET fresh = TRUE;
            LEAVE locking;
        END IF;
    END LOOP;
    -- Read the clock after locking, so that it is later than for the previous transaction on this row.
    SET at = CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED);

    -- An uncontended claim is stored in owner_id. Renew it in place, or move it to leasehold_claim for any other request.
    IF old_owner LIKE 'leasehold:% %' THEN
        IF verb IN ('join', 'refresh') AND old_end > at AND old_end <= at + for_ttl
           AND LEFT(old_owner, 59) = CONCAT('leasehold:', claims, ' ', LPAD(for_ttl, 16, '0')) THEN
            UPDATE distributed_locks SET expires_at = FROM_UNIXTIME((at + for_ttl) * 0.000001) WHERE lock_name = wanted;
            SET @leasehold_told = CONCAT(@leasehold_told, 'gone,,', claims, ':', SUBSTRING(old_owner, 72, 16), ';');
            LEAVE work;
        END IF;
        INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, held,
                                     revoked, owner)
        SELECT lock_name, SUBSTRING(owner_id, 72, 16), UNHEX(SUBSTRING(owner_id, 11, 32)), '', SUBSTRING(owner_id, 61, 10),
               SUBSTRING(owner_id, 61, 10), SUBSTRING(owner_id, 44, 16), 0,
               CAST(UNIX_TIMESTAMP(created_at) * 1000000 AS SIGNED), old_end, 0, TRUE, FALSE, SUBSTRING(owner_id, 89)
          FROM distributed_locks WHERE lock_name = wanted;
        SET old_owner = LEFT(old_owner, 42);
        UPDATE distributed_locks SET owner_id = old_owner WHERE lock_name = wanted;
    END IF;

    SET old_id = IF(old_owner LIKE 'leasehold:%' AND old_owner <> shared, UNHEX(SUBSTRING(old_owner, 11, 32)), NULL);

    -- Fast path: an exclusive holder hands over to an exclusive waiter. It reads two rows, however long the queue is.
    IF verb = 'release' AND own_id = old_id THEN
        SELECT IF(id = own_id AND keep_until <= at, seq, NULL) INTO own_seq
          FROM leasehold_claim WHERE name = wanted ORDER BY seq LIMIT 1;
        SELECT seq, id, peer, IF(weight = capacity AND NOT held AND NOT revoked AND at_least = 0 AND deadline > at
                                 AND deadline <= at + ttl, deadline, NULL)
          INTO head_seq, head_id, head_peer, new_end
          FROM leasehold_claim WHERE name = wanted AND seq > own_seq ORDER BY seq LIMIT 1;
        IF new_end IS NOT NULL THEN
            DELETE FROM leasehold_claim WHERE name = wanted AND seq = own_seq;
            UPDATE leasehold_claim SET held = TRUE WHERE name = wanted AND seq = head_seq;
            UPDATE distributed_locks
               SET owner_id = CONCAT('leasehold:', LOWER(HEX(head_id))), created_at = FROM_UNIXTIME(at * 0.000001),
                   expires_at = FROM_UNIXTIME(new_end * 0.000001)
             WHERE lock_name = wanted;
            IF head_peer = asker THEN
                SET heirs = CONCAT(HEX(head_id), ':', head_seq);
            ELSEIF ORD(SUBSTRING(head_peer, 16)) & 1 THEN
                INSERT INTO leasehold_note (peer, token, id, written) VALUES (head_peer, head_seq, head_id, at);
            END IF;
            SET @leasehold_told = CONCAT(@leasehold_told, 'gone,,', heirs, ',;');
            LEAVE work;
        END IF;
        SET head_seq = 0;
    -- Fast path: one waiter renews, and no claim ahead of it has ended. It reads only those, and locks only its own row.
    ELSEIF verb = 'refresh' AND own_id IS NOT NULL AND NOT own_id <=> old_id THEN
        SELECT IF(held OR revoked, NULL, seq) INTO own_seq FROM leasehold_claim WHERE name = wanted AND id = own_id LIMIT 1;
        SELECT COUNT(*), MIN(deadline), BIT_OR(held),
               BIT_OR(deadline > at + GREATEST(ttl, at_least) OR held AND NOT (old_owner <=> shared OR old_id <=> id))
          INTO standing, first_end, holding, odd FROM leasehold_claim WHERE name = wanted AND seq < own_seq;
        IF holding AND NOT odd AND first_end > at THEN
            UPDATE leasehold_claim
               SET deadline = GREATEST(deadline, at + LEAST(for_ttl, waiting_ttl)), ttl = GREATEST(ttl, for_ttl)
             WHERE name = wanted AND seq = own_seq AND deadline > at AND deadline <= at + GREATEST(ttl, at_least);
            IF ROW_COUNT() = 1 THEN
                CALL leasehold_await(at);
                SET @leasehold_told = CONCAT(@leasehold_told, 'gone,,,', claims, ':queued:', standing, ':', first_end - at, ';');
                LEAVE work;
            END IF;
        END IF;
    END IF;

    IF verb NOT IN ('join', 'refresh') THEN
        DELETE FROM leasehold_claim
         WHERE name = wanted AND FIND_IN_SET(HEX(id), claims)
           AND NOT (verb = 'revoke' OR verb = 'release' AND keep_until > at);
        SET ended = ROW_COUNT(), news = ended > 0;
        IF ended <= LENGTH(claims) DIV 33 THEN
            UPDATE leasehold_claim SET revoked = TRUE, deadline = IF(verb = 'release', keep_until, deadline)
             WHERE name = wanted AND FIND_IN_SET(HEX(id), claims);
            SET news = news OR ROW_COUNT() > 0;
        END IF;
    END IF;

    looking: LOOP
        -- These expressions run for each claim in the queue, so they avoid slow DECIMAL sums and string operations.
        SELECT BIT_OR(deadline <= at OR deadline > at + GREATEST(ttl, at_least)
                      OR held AND NOT (old_owner <=> shared OR old_id <=> id)),
               COUNT(*), COUNT(NULLIF(held, FALSE)), COALESCE(SUM(IF(held, weight, NULL)), 0), MIN(capacity), MIN(deadline),
               BIT_OR(COALESCE(id = own_id, FIND_IN_SET(HEX(id), claims) > 0)) AND verb IN ('join', 'refresh'),
               BIT_OR(held AND FIND_IN_SET(HEX(id), claims))
          INTO odd, standing, holding, taken, current, first_end, known, renewed
          FROM leasehold_claim WHERE name = wanted;
        IF standing = 0 OR odd = 0 THEN
            LEAVE looking;
        END IF;
        -- Remove expired claims, and holders whose row was deleted or taken over. Also shorten deadlines that are further
        -- away than the claim's TTL allows, which means that the clock was set back.
        SELECT GROUP_CONCAT(HEX(id)) INTO died FROM leasehold_claim
         WHERE name = wanted AND FIND_IN_SET(HEX(id), claims)
           AND (deadline <= at OR held AND NOT (old_owner <=> shared OR old_id <=> id));
        DELETE FROM leasehold_claim
         WHERE name = wanted AND (deadline <= at OR held AND NOT (old_owner <=> shared OR old_id <=> id));
        UPDATE leasehold_claim
           SET deadline = LEAST(deadline, at + GREATEST(ttl, at_least)), keep_until = LEAST(keep_until, at + at_least)
         WHERE name = wanted AND deadline > at + GREATEST(ttl, at_least);
        SET news = TRUE;
    END LOOP;
    -- An unexpired row blocks the queue only if it belongs to another application.
    SET blocked = old_end > at AND holding = 0 AND old_owner NOT LIKE 'leasehold:%';

    joining: WHILE verb = 'join' AND coming <> '' DO
        SET next_id = LEFT(coming, 32), coming = SUBSTRING(coming, 34);
        IF FIND_IN_SET(next_id, died)
           OR known AND EXISTS (SELECT 1 FROM leasehold_claim WHERE name = wanted AND id = UNHEX(next_id)) THEN
            ITERATE joining;
        ELSEIF standing > 0 AND current <> of_capacity THEN
            SET kind = 'capacity', number = current;
            LEAVE joining;
        ELSEIF standing >= queue_max THEN
            SET kind = 'full';
            LEAVE joining;
        END IF;
        -- NEXTVAL is explicit, because a sequence as the column's default has crashed MariaDB 10.11 in procedures.
        INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, held,
                                     revoked, owner, payload)
        VALUES (wanted, /*M!100300 NEXTVAL(leasehold_token) */ /*!80000 NULL */, UNHEX(next_id), asker, of_capacity, of_weight,
                for_ttl, for_at_least, at, at + LEAST(for_ttl, waiting_ttl), 0, FALSE, FALSE, by_owner, with_payload);
        SET places = CONCAT(places, next_id, IF(blocked, ':behind:', ':queued:'), standing + blocked, ':',
                            IF(blocked, LEAST(COALESCE(first_end, old_end), old_end), COALESCE(first_end, at)) - at, ' ');
        SET standing = standing + 1, current = of_capacity,
            first_end = LEAST(COALESCE(first_end, at + for_ttl), at + LEAST(for_ttl, waiting_ttl));
    END WHILE;

    -- Grant the lock to waiters in queue order, as far as the capacity allows.
    letting: WHILE holding < standing AND taken < current AND NOT blocked DO
        SELECT seq, id, peer, weight, revoked INTO head_seq, head_id, head_peer, head_weight, head_revoked
          FROM leasehold_claim WHERE name = wanted AND seq > head_seq AND NOT held ORDER BY seq LIMIT 1;
        IF taken + head_weight > current THEN
            LEAVE letting;
        END IF;
        UPDATE leasehold_claim
           SET held = TRUE, keep_until = IF(at_least > 0, at + at_least, keep_until),
               deadline = GREATEST(deadline, at + IF(NOT revoked AND FIND_IN_SET(HEX(id), claims), for_ttl, 0), at + at_least)
         WHERE name = wanted AND seq = head_seq;
        SET taken = taken + head_weight, holding = holding + 1, news = TRUE;
        -- A revoked claim keeps its position until it expires, and is not notified.
        IF head_revoked THEN
            ITERATE letting;
        ELSEIF head_peer = asker OR FIND_IN_SET(HEX(head_id), claims) THEN
            SET heirs = CONCAT(heirs, HEX(head_id), ':', head_seq, ' ');
        ELSEIF ORD(SUBSTRING(head_peer, 16)) & 1 THEN
            INSERT INTO leasehold_note (peer, token, id, written) VALUES (head_peer, head_seq, head_id, at);
        END IF;
    END WHILE;
    IF holding < standing THEN
        CALL leasehold_await(at);
    END IF;

    IF known THEN
        UPDATE leasehold_claim
           SET deadline = GREATEST(deadline, at + IF(held, for_ttl, LEAST(for_ttl, waiting_ttl))), ttl = GREATEST(ttl, for_ttl)
         WHERE name = wanted AND FIND_IN_SET(HEX(id), claims) AND NOT revoked;
        SET news = news OR renewed > 0;
    END IF;

    -- Write the current holder and expiry to distributed_locks, or delete the row if no claim holds.
    IF (news OR fresh OR standing = 0) AND NOT blocked THEN
        IF standing > 0 THEN
            SELECT IF(MAX(weight = capacity), CONCAT('leasehold:', LOWER(HEX(MIN(id)))), shared), MAX(deadline)
              INTO new_owner, new_end FROM leasehold_claim WHERE name = wanted AND held;
        END IF;
        IF new_end IS NULL THEN
            DELETE FROM distributed_locks WHERE lock_name = wanted;
        ELSEIF fresh OR new_owner <> old_owner OR new_end <> old_end THEN
            UPDATE distributed_locks
               SET created_at = IF(LEFT(old_owner, 42) = new_owner, created_at, FROM_UNIXTIME(at * 0.000001)),
                   owner_id = new_owner, expires_at = FROM_UNIXTIME(new_end * 0.000001)
             WHERE lock_name = wanted;
        END IF;
    END IF;

    IF known THEN
        SELECT GROUP_CONCAT(CONCAT_WS(':', HEX(id), IF(held, 'held', IF(blocked, 'behind', 'queued')), IF(held, seq, ahead + blocked),
                                      IF(blocked, LEAST(COALESCE(ahead_end, old_end), old_end), ahead_end) - at) SEPARATOR ' ')
          INTO places
          FROM (SELECT id, seq, held, revoked, ROW_NUMBER() OVER (ORDER BY seq) - 1 AS ahead,
                       MIN(deadline) OVER (ORDER BY seq ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS ahead_end
                  FROM leasehold_claim WHERE name = wanted) c
         WHERE FIND_IN_SET(HEX(id), claims) AND NOT revoked;
    END IF;
    SET @leasehold_told = CONCAT(@leasehold_told, CONCAT_WS(',', kind, COALESCE(number, ''), heirs, places), ';');
END
;;
-- Fast path for renewals of distinct locks. `list` is `[["NAME","ID",TTL],...]`, with names and ids in hexadecimal and TTLs
-- in microseconds. Returns the state of each renewed claim, by its index in the list. The client sends the others to
-- `leasehold_work`: those whose row is locked, and those whose queue needs more work.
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
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) PATH '$[0]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
       FOR UPDATE /*!80000 OF l */ SKIP LOCKED;
    -- Read the clock after locking, so that it is later than for the previous transaction on these rows.
    SET at = CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED);
    -- The result does not depend on the order in which the server evaluates these assignments.
    UPDATE JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) PATH '$[0]',
                                            id CHAR(32) CHARACTER SET utf8mb4 PATH '$[1]', ttl BIGINT PATH '$[2]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
      LEFT JOIN leasehold_claim c ON c.name = l.lock_name AND c.id = UNHEX(j.id)
       SET l.expires_at = IF(c.held IS FALSE, l.expires_at,
                             FROM_UNIXTIME(GREATEST(COALESCE(c.deadline, 0), at + j.ttl) * 0.000001)),
           c.deadline = GREATEST(c.deadline, at + IF(c.held, j.ttl, LEAST(j.ttl, waiting_ttl))), c.ttl = GREATEST(c.ttl, j.ttl)
     WHERE FIND_IN_SET(j.nth, ours) AND l.expires_at > FROM_UNIXTIME(at * 0.000001)
       AND IF(c.id IS NULL, LEFT(l.owner_id, 59) = CONCAT('leasehold:', j.id, ' ', LPAD(j.ttl, 16, '0')) COLLATE utf8mb4_bin
                            AND l.expires_at <= FROM_UNIXTIME((at + j.ttl) * 0.000001),
              (NOT c.held OR l.owner_id = CONCAT('leasehold:', j.id) COLLATE utf8mb4_bin)
              AND NOT c.revoked AND c.deadline > at AND c.deadline <= at + GREATEST(c.ttl, c.at_least));
    IF EXISTS (SELECT 1
                 FROM JSON_TABLE(list, '$[*]' COLUMNS (name VARCHAR(510) PATH '$[0]', id CHAR(32) PATH '$[1]')) j
                 STRAIGHT_JOIN leasehold_claim c ON c.name = UNHEX(j.name) AND c.id = UNHEX(j.id) AND NOT c.held) THEN
        CALL leasehold_await(at);
    END IF;
    SELECT j.nth, IF(c.held IS FALSE, 'queued', 'held'),
           CASE c.held WHEN TRUE THEN c.seq
                       WHEN FALSE THEN (SELECT COUNT(*) FROM leasehold_claim o WHERE o.name = c.name AND o.seq < c.seq)
                       ELSE CAST(SUBSTRING(l.owner_id, 72, 16) AS SIGNED) END,
           IF(c.held, NULL, (SELECT MIN(o.deadline) FROM leasehold_claim o WHERE o.name = c.name AND o.seq < c.seq) - at)
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) PATH '$[0]',
                                            id CHAR(32) CHARACTER SET utf8mb4 PATH '$[1]', ttl BIGINT PATH '$[2]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
      LEFT JOIN leasehold_claim c ON c.name = l.lock_name AND c.id = UNHEX(j.id)
     WHERE FIND_IN_SET(j.nth, ours) AND l.expires_at > FROM_UNIXTIME(at * 0.000001)
       AND IF(c.id IS NULL, LEFT(l.owner_id, 59) = CONCAT('leasehold:', j.id, ' ', LPAD(j.ttl, 16, '0')) COLLATE utf8mb4_bin
                            AND l.expires_at = FROM_UNIXTIME((at + j.ttl) * 0.000001),
              NOT c.revoked AND c.deadline >= at + LEAST(j.ttl, waiting_ttl) AND c.deadline <= at + GREATEST(c.ttl, c.at_least)
              -- A waiter needs `leasehold_work` if a claim ahead has ended, or has a deadline from before the clock was set
              -- back.
              AND IF(c.held, l.owner_id = CONCAT('leasehold:', j.id) COLLATE utf8mb4_bin,
                     (SELECT MIN(o.deadline > at AND o.deadline <= at + GREATEST(o.ttl, o.at_least)
                                 AND (NOT o.held OR l.owner_id IN ('leasehold:shared', CONCAT('leasehold:', LOWER(HEX(o.id))))))
                             AND MAX(o.held)
                        FROM leasehold_claim o WHERE o.name = c.name AND o.seq < c.seq)));
END
;;
-- Fast path for joins of distinct locks that each have one uncontended holder. `list` is `[["NAME","ID"],...]`, in
-- hexadecimal. Returns each queued claim by its index in the list, with the time until the holder expires. The client sends
-- the others to `leasehold_work`.
/*!80000 DROP PROCEDURE IF EXISTS leasehold_follow */ /*M!100300 DO 0 */
;;
CREATE /*M!100300 OR REPLACE */ PROCEDURE leasehold_follow(
    asker       BINARY(16),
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
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) PATH '$[0]',
                                            id CHAR(32) CHARACTER SET utf8mb4 PATH '$[1]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
     WHERE l.owner_id LIKE 'leasehold:% %' AND SUBSTRING(l.owner_id, 11, 32) <> j.id COLLATE utf8mb4_bin
       AND CAST(SUBSTRING(l.owner_id, 61, 10) AS SIGNED) = of_capacity AND l.expires_at > SYSDATE(6)
       AND l.expires_at <= SYSDATE(6) + INTERVAL CAST(SUBSTRING(l.owner_id, 44, 16) AS SIGNED) MICROSECOND
       FOR UPDATE /*!80000 OF l */ SKIP LOCKED;
    SET at = CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED);
    INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, held,
                                 revoked, owner)
    SELECT lock_name, SUBSTRING(owner_id, 72, 16), UNHEX(SUBSTRING(owner_id, 11, 32)), '', of_capacity, of_capacity,
           SUBSTRING(owner_id, 44, 16), 0, CAST(UNIX_TIMESTAMP(created_at) * 1000000 AS SIGNED),
           CAST(UNIX_TIMESTAMP(expires_at) * 1000000 AS SIGNED), 0, TRUE, FALSE, SUBSTRING(owner_id, 89)
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) PATH '$[0]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
     WHERE FIND_IN_SET(j.nth, ours);
    INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, held,
                                 revoked, owner)
    SELECT UNHEX(j.name), /*M!100300 NEXTVAL(leasehold_token) */ /*!80000 NULL */, UNHEX(j.id), asker, of_capacity, of_capacity,
           for_ttl, 0, at, at + LEAST(for_ttl, waiting_ttl), 0, FALSE, FALSE, by_owner
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) PATH '$[0]', id CHAR(32) PATH '$[1]')) j
     WHERE FIND_IN_SET(j.nth, ours);
    UPDATE JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) PATH '$[0]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
       SET l.owner_id = LEFT(l.owner_id, 42)
     WHERE FIND_IN_SET(j.nth, ours);
    IF ours IS NOT NULL THEN
        CALL leasehold_await(at);
    END IF;
    SELECT j.nth, 'queued', 1, CAST(UNIX_TIMESTAMP(l.expires_at) * 1000000 AS SIGNED) - at
      FROM JSON_TABLE(list, '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) PATH '$[0]')) j
      STRAIGHT_JOIN distributed_locks l ON l.lock_name = UNHEX(j.name)
     WHERE FIND_IN_SET(j.nth, ours);
END
;;
-- Only for clients of earlier releases, which call it on a second connection while they wait. It polls leasehold_note every
-- 1 to 10 ms, and returns one client's notifications as `ID:TOKEN ID:TOKEN ...`, or NULL after `looks` polls.
/*!80000 DROP PROCEDURE IF EXISTS leasehold_hear */ /*M!100300 DO 0 */
;;
CREATE /*M!100300 OR REPLACE */ PROCEDURE leasehold_hear(asker BINARY(16), looks INT)
MODIFIES SQL DATA
SQL SECURITY INVOKER
BEGIN
    DECLARE heard, tokens LONGTEXT CHARACTER SET utf8mb4;
    DECLARE pause DOUBLE DEFAULT 0.001;
    WHILE heard IS NULL AND looks > 0 DO
        SELECT GROUP_CONCAT(LOWER(HEX(id)), ':', token SEPARATOR ' '), GROUP_CONCAT(token)
          INTO heard, tokens FROM leasehold_note WHERE peer = asker;
        IF heard IS NULL THEN
            DO SLEEP(pause);
            SET pause = LEAST(pause * 1.1, 0.01);
            SET looks = looks - 1;
        ELSE
            DELETE FROM leasehold_note WHERE peer = asker AND FIND_IN_SET(token, tokens);
        END IF;
    END WHILE;
    SELECT heard;
END
;;
-- The schema version is written last, because it tells clients that the installation is complete.
CREATE TABLE IF NOT EXISTS leasehold_schema (
    version INT NOT NULL PRIMARY KEY
) ENGINE = InnoDB
;;
INSERT IGNORE INTO leasehold_schema VALUES (104)
;;
COMMIT
;;
DELIMITER ;
