-- The general procedure: applies one operation to one or more claims of one lock, in the caller's transaction. A join is a
-- try if `@leasehold_try` is set: it leaves no claim waiting. Earlier versions ignore that variable, and queue the claim.
--
-- It appends its result to `@leasehold_told`, as `KIND,NUMBER,ID:TOKEN ...,ID:KIND:NUMBER:SPAN ...;`. The third field lists
-- the claims that were just granted, and the fourth the state of those in `claims`. The first KIND applies to the rest of
-- `claims`. The KIND `taken` refuses a try, and `busy` means that nothing was done because the row is locked.
-- `missing` means that a leave has not found the claim.
--
-- The lock's row in distributed_locks protects its queue. Changing the holders needs an exclusive row lock. Adding, renewing
-- or removing a waiter needs only a shared one, and refusing a try needs none. `row_lock` is one of:
-- * `wait`: take the exclusive lock, and wait for it
-- * `skip`: take the exclusive lock, or report `busy`
-- * `same`: like `skip`, but report `busy` if the previous call did
-- * `read`: take a shared lock. If that is not enough, roll the transaction back. Then continue like `wait` if the
--   claim has been granted meanwhile, and otherwise like `skip`.
-- * `none`: for a try, take no lock. If it may succeed, continue like `skip`.
/*!80000 DROP PROCEDURE IF EXISTS leasehold_work */ /*M!100300 DO 0 */
;;
CREATE /*M!100300 OR REPLACE */ PROCEDURE leasehold_work(
    verb         VARCHAR(8) CHARACTER SET ascii, -- join, refresh, release, revoke, evict
    row_lock     VARCHAR(4) CHARACTER SET ascii,
    caller       BINARY(16), -- the calling client (peer)
    wanted       VARBINARY(255), -- the lock's name
    claims       LONGTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci, -- comma-separated hexadecimal ids, in any case
    for_ttl      BIGINT,
    -- Used only by join:
    of_capacity  INT,
    of_weight    INT,
    for_at_least BIGINT,
    by_owner     TEXT CHARACTER SET utf8mb4,
    with_payload TEXT CHARACTER SET utf8mb4
)
COMMENT 'observes the pause'
MODIFIES SQL DATA
SQL SECURITY INVOKER
work: BEGIN
    DECLARE waiting_ttl BIGINT DEFAULT 5000000;
    DECLARE queue_max INT DEFAULT 10000;
    DECLARE shared VARCHAR(16) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin DEFAULT 'leasehold:shared';
    DECLARE trying BOOLEAN DEFAULT verb = 'join' AND @leasehold_try IS TRUE;
    DECLARE is_exclusive BOOLEAN DEFAULT row_lock NOT IN ('read', 'none'); -- whether this attempt takes the exclusive lock
    DECLARE at BIGINT;
    -- The row of distributed_locks before this call.
    DECLARE fresh BOOLEAN DEFAULT FALSE; -- a placeholder that this call inserted
    DECLARE old_owner VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;
    DECLARE old_end BIGINT;
    DECLARE old_id BINARY(16); -- the exclusive holder, if it is a claim of leasehold
    DECLARE blocked BOOLEAN; -- whether another application holds the lock
    -- The queue: how many claims and holders it has, its capacity, the holders' weight, and the earliest deadline.
    DECLARE queued, holding, current INT;
    DECLARE taken, first_end BIGINT;
    DECLARE stale BOOLEAN; -- whether a claim must be removed or shortened
    DECLARE known, own_held BOOLEAN; -- whether one of `claims` is already in the queue, and whether one holds
    DECLARE died LONGTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci; -- those of `claims` that were found expired or lost
    DECLARE existed LONGTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci; -- for a leave, the states of the claims that it has found
    DECLARE dirty BOOLEAN DEFAULT FALSE; -- whether the holders or their deadlines have changed
    DECLARE own_id BINARY(16) DEFAULT IF(LENGTH(claims) = 32, UNHEX(LEFT(claims, 32)), NULL); -- the claim, if `claims` has only one
    DECLARE own_seq BIGINT;
    -- The first waiter.
    DECLARE head_seq, head_end BIGINT;
    DECLARE head_weight INT;
    DECLARE head_id, head_peer BINARY(16);
    -- The new values of the row.
    DECLARE new_owner VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;
    DECLARE new_end BIGINT;

    IF row_lock <> 'same' THEN
        SET @leasehold_busy = FALSE;
    ELSEIF @leasehold_busy THEN
        SET @leasehold_told = CONCAT(@leasehold_told, 'busy;');
        LEAVE work;
    END IF;

    -- Locks the row, runs the fast paths, and reads the queue. It starts again if it needs a stronger lock.
    attempt: LOOP
        SET old_owner = NULL, old_end = 0;
        IF row_lock = 'wait' THEN
            SELECT owner_id, CAST(UNIX_TIMESTAMP(expires_at) * 1000000 AS SIGNED) INTO old_owner, old_end
              FROM distributed_locks WHERE lock_name = wanted FOR UPDATE;
        ELSEIF is_exclusive THEN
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
        ELSEIF row_lock = 'read' THEN
            SELECT owner_id, CAST(UNIX_TIMESTAMP(expires_at) * 1000000 AS SIGNED) INTO old_owner, old_end
              FROM distributed_locks WHERE lock_name = wanted LOCK IN SHARE MODE;
        ELSE
            SELECT owner_id, CAST(UNIX_TIMESTAMP(expires_at) * 1000000 AS SIGNED) INTO old_owner, old_end
              FROM distributed_locks WHERE lock_name = wanted;
        END IF;
        IF old_owner IS NULL AND is_exclusive THEN
            IF verb <> 'join' AND NOT EXISTS (SELECT 1 FROM leasehold_claim WHERE name = wanted) THEN
                SET @leasehold_told = CONCAT(@leasehold_told, IF(verb = 'refresh', 'gone;', 'missing;'));
                LEAVE work;
            END IF;
            INSERT INTO distributed_locks (lock_name, owner_id, expires_at, created_at)
            VALUES (wanted, '', FROM_UNIXTIME(1), FROM_UNIXTIME(1)) ON DUPLICATE KEY UPDATE owner_id = owner_id;
            IF ROW_COUNT() <> 1 THEN
                ITERATE attempt;
            END IF;
            SET fresh = TRUE;
        END IF;
        -- Read the clock after locking, so that it is later than for the previous transaction on this row.
        SET at = CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED);

        -- Leaving this block asks for the exclusive lock.
        with_this_lock: BEGIN
            -- An uncontended claim is stored in owner_id. It refuses tries and is renewed there. Any other request moves it to
            -- leasehold_claim.
            IF old_owner LIKE 'leasehold:% %' THEN
                SET current = SUBSTRING(old_owner, {CAPACITY});
                IF trying AND old_end > at AND old_end <= at + CAST(SUBSTRING(old_owner, {TTL}) AS SIGNED)
                   AND NOT FIND_IN_SET(SUBSTRING(old_owner, {ID}), LOWER(claims)) THEN
                    SET @leasehold_told = CONCAT(@leasehold_told, IF(current = of_capacity, 'taken,', 'capacity,'), current, ';');
                    LEAVE work;
                ELSEIF NOT is_exclusive THEN
                    LEAVE with_this_lock;
                ELSEIF verb IN ('join', 'refresh') AND old_end > at AND old_end <= at + for_ttl
                   AND LEFT(old_owner, {TTL_END}) = CONCAT('leasehold:', claims, ' ', LPAD(for_ttl, {TTL_DIGITS}, '0')) THEN
                    UPDATE distributed_locks SET expires_at = FROM_UNIXTIME((at + for_ttl) * 0.000001) WHERE lock_name = wanted;
                    SET @leasehold_told = CONCAT(@leasehold_told, 'gone,,', claims, ':', SUBSTRING(old_owner, {TOKEN}), ';');
                    LEAVE work;
                END IF;
                INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until,
                                             held, revoked, owner)
                SELECT lock_name, SUBSTRING(owner_id, {TOKEN}), UNHEX(SUBSTRING(old_owner, {ID})), '', current, current,
                       SUBSTRING(owner_id, {TTL}), 0, CAST(UNIX_TIMESTAMP(created_at) * 1000000 AS SIGNED), old_end, 0, TRUE,
                       FALSE, SUBSTRING(owner_id, {OWNER})
                  FROM distributed_locks WHERE lock_name = wanted;
                SET old_owner = LEFT(old_owner, {ID_END});
                UPDATE distributed_locks SET owner_id = old_owner WHERE lock_name = wanted;
            ELSEIF old_owner IS NULL AND NOT is_exclusive THEN
                LEAVE with_this_lock;
            END IF;
            SET old_id = IF(old_owner LIKE 'leasehold:%' AND old_owner <> shared, UNHEX(SUBSTRING(old_owner, {ID})), NULL);

            -- Fast path: one holder leaves, and that admits at most the first waiter. It reads no claim behind that waiter.
            IF verb = 'release' AND is_exclusive AND (own_id = old_id OR own_id IS NOT NULL AND old_owner = shared) THEN
                -- `head_end` is NULL if the waiter needs the general path.
                SELECT seq, id, peer, weight,
                       IF(NOT revoked AND at_least = 0 AND deadline > at AND deadline <= at + ttl, deadline, NULL)
                  INTO head_seq, head_id, head_peer, head_weight, head_end
                  FROM leasehold_claim WHERE name = wanted AND NOT held ORDER BY seq LIMIT 1;
                SELECT BIT_OR(deadline <= at OR deadline > at + GREATEST(ttl, at_least) OR old_id <> id),
                       MAX(IF(id = own_id AND keep_until <= at, seq, NULL)), MIN(capacity),
                       SUM(IF(id = own_id, 0, weight)), MAX(IF(id = own_id, 0, deadline))
                  INTO stale, own_seq, current, taken, new_end
                  FROM leasehold_claim WHERE name = wanted AND seq < COALESCE(head_seq, 9223372036854775807);
                IF own_seq IS NOT NULL AND NOT stale
                   AND (head_seq IS NULL OR head_end IS NOT NULL AND taken + head_weight >= current) THEN
                    DELETE FROM leasehold_claim WHERE name = wanted AND seq = own_seq;
                    SET new_owner = shared;
                    IF taken + head_weight = current THEN
                        UPDATE leasehold_claim SET held = TRUE WHERE name = wanted AND seq = head_seq;
                        SET new_owner = IF(taken = 0, CONCAT('leasehold:', LOWER(HEX(head_id))), shared),
                            new_end = GREATEST(new_end, head_end);
                        IF head_peer <> caller AND ORD(SUBSTRING(head_peer, 16)) & 1 THEN
                            INSERT INTO leasehold_note (peer, token, id, written) VALUES (head_peer, head_seq, head_id, at);
                        END IF;
                    END IF;
                    IF new_end = 0 THEN
                        DELETE FROM distributed_locks WHERE lock_name = wanted;
                    ELSEIF new_owner <> old_owner OR new_end <> old_end THEN
                        UPDATE distributed_locks
                           SET created_at = IF(new_owner = old_owner, created_at, FROM_UNIXTIME(at * 0.000001)),
                               owner_id = new_owner, expires_at = FROM_UNIXTIME(new_end * 0.000001)
                         WHERE lock_name = wanted;
                    END IF;
                    SET @leasehold_told = CONCAT(@leasehold_told, 'gone,,',
                        IF(taken + head_weight = current AND head_peer = caller, CONCAT(HEX(head_id), ':', head_seq), ''), ';');
                    LEAVE work;
                END IF;
            ELSEIF own_id IS NOT NULL AND (verb IN ('refresh', 'release') OR trying AND (is_exclusive OR row_lock = 'read')) THEN
                SET own_seq = NULL, own_held = FALSE;
                SELECT IF(revoked OR deadline <= at OR deadline > at + GREATEST(ttl, at_least), NULL, seq), capacity, held
                  INTO own_seq, current, own_held FROM leasehold_claim WHERE name = wanted AND id = own_id LIMIT 1;
                IF own_held AND NOT is_exclusive THEN
                    LEAVE with_this_lock;
                -- Fast path: one holder renews, and no claim has ended. Every hold of more than 10 ms does this after a handoff.
                ELSEIF own_held AND own_seq IS NOT NULL AND verb <> 'release' AND (own_id = old_id OR old_owner = shared) THEN
                    SELECT COUNT(*) > 0 INTO stale FROM leasehold_claim
                     WHERE name = wanted AND (deadline <= at OR deadline > at + GREATEST(ttl, at_least));
                    IF NOT stale THEN
                        UPDATE leasehold_claim SET deadline = GREATEST(deadline, at + for_ttl), ttl = GREATEST(ttl, for_ttl)
                         WHERE name = wanted AND seq = own_seq;
                        UPDATE distributed_locks SET expires_at = FROM_UNIXTIME(GREATEST(old_end, at + for_ttl) * 0.000001)
                         WHERE lock_name = wanted;
                        SET @leasehold_told = CONCAT(@leasehold_told, 'gone,,', claims, ':', own_seq, ';');
                        LEAVE work;
                    END IF;
                -- Fast path: one waiter renews or leaves, no claim ahead of it has ended, and no claim is admitted. It reads no
                -- claim behind that waiter, and locks only its row.
                ELSEIF NOT own_held AND own_seq IS NOT NULL THEN
                    SELECT COUNT(*), COUNT(NULLIF(held, FALSE)), SUM(IF(held, weight, NULL)), MIN(deadline),
                           BIT_OR(deadline <= at OR deadline > at + GREATEST(ttl, at_least)
                                  OR held AND NOT (old_owner <=> shared OR old_id <=> id))
                      INTO queued, holding, taken, first_end, stale FROM leasehold_claim WHERE name = wanted AND seq < own_seq;
                    IF holding > 0 AND NOT stale AND verb = 'refresh' THEN
                        UPDATE leasehold_claim
                           SET deadline = GREATEST(deadline, at + LEAST(for_ttl, waiting_ttl)), ttl = GREATEST(ttl, for_ttl)
                         WHERE name = wanted AND seq = own_seq;
                        IF ROW_COUNT() = 1 THEN
                            CALL leasehold_await(at);
                            SET @leasehold_told = CONCAT(@leasehold_told, 'gone,,,', claims, ':queued:', queued, ':',
                                                         first_end - at, ';');
                            LEAVE work;
                        END IF;
                    -- While there is spare capacity, the first waiter leaves only under the exclusive lock. So concurrent
                    -- calls can rely on it to keep the others waiting.
                    ELSEIF holding > 0 AND NOT stale AND (holding < queued OR taken = current) THEN
                        DELETE FROM leasehold_claim WHERE name = wanted AND seq = own_seq;
                        SET @leasehold_told = CONCAT(@leasehold_told, IF(trying, 'taken;', 'gone;'));
                        LEAVE work;
                    END IF;
                END IF;
            END IF;

            IF NOT is_exclusive AND verb <> 'join' THEN
                LEAVE with_this_lock;
            ELSEIF NOT is_exclusive AND NOT trying THEN
                -- Two copies of one join may run at once, and neither would see the other's row. This temporary row, whose name
                -- is no valid lock name, makes the second wait until the first has committed.
                INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until,
                                             held, revoked, owner)
                VALUES (CONCAT(x'fe', own_id), 1, '', '', 1, 1, 0, 0, 0, 0, 0, FALSE, FALSE, '');
                DELETE FROM leasehold_claim WHERE name = CONCAT(x'fe', own_id) AND seq = 1;
            ELSEIF verb NOT IN ('join', 'refresh') THEN
                SELECT COALESCE(GROUP_CONCAT(HEX(id), ':gone' SEPARATOR ' '), '') INTO existed FROM leasehold_claim
                 WHERE name = wanted AND COALESCE(id = own_id, FIND_IN_SET(HEX(id), claims))
                   AND deadline > at AND (NOT held OR old_owner <=> shared OR old_id <=> id);
                DELETE FROM leasehold_claim
                 WHERE name = wanted AND FIND_IN_SET(HEX(id), claims)
                   AND NOT (verb = 'revoke' OR verb = 'release' AND keep_until > at);
                SET queued = ROW_COUNT(), dirty = queued > 0;
                IF queued <= LENGTH(claims) DIV 33 THEN
                    UPDATE leasehold_claim SET revoked = TRUE, deadline = IF(verb = 'release', keep_until, deadline)
                     WHERE name = wanted AND FIND_IN_SET(HEX(id), claims);
                    SET dirty = dirty OR ROW_COUNT() > 0;
                END IF;
            END IF;

            reading: LOOP
                -- These expressions run for each claim in the queue, so they avoid slow DECIMAL sums and string operations.
                SELECT BIT_OR(deadline <= at OR deadline > at + GREATEST(ttl, at_least)
                              OR held AND NOT (old_owner <=> shared OR old_id <=> id)),
                       COUNT(*), COUNT(NULLIF(held, FALSE)), COALESCE(SUM(IF(held, weight, NULL)), 0), MIN(capacity), MIN(deadline),
                       BIT_OR(COALESCE(id = own_id, FIND_IN_SET(HEX(id), claims) > 0)) AND verb IN ('join', 'refresh'),
                       BIT_OR(held AND COALESCE(id = own_id, FIND_IN_SET(HEX(id), claims) > 0))
                  INTO stale, queued, holding, taken, current, first_end, known, own_held
                  FROM leasehold_claim WHERE name = wanted;
                IF queued = 0 OR NOT stale THEN
                    LEAVE reading;
                ELSEIF NOT is_exclusive THEN
                    LEAVE with_this_lock;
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
                SET dirty = TRUE;
            END LOOP;
            -- An unexpired row blocks the queue only if it belongs to another application.
            SET blocked = old_end > at AND holding = 0 AND old_owner NOT LIKE 'leasehold:%';

            -- Without the exclusive lock, only new claims that cannot be granted go on. Concurrent joins do not count each other,
            -- so they stop well before the queue is full.
            IF is_exclusive
               OR NOT known AND (trying AND blocked OR holding > 0 AND (holding < queued OR taken + of_weight > current))
                  AND (trying OR queued < queue_max - 1000) THEN
                LEAVE attempt;
            END IF;
        END;
        IF row_lock = 'read' THEN
            -- Two transactions that each upgrade a shared lock would deadlock.
            ROLLBACK AND CHAIN;
            SET row_lock = IF(own_held, 'wait', 'skip');
        END IF;
        SET is_exclusive = TRUE;
    END LOOP;

    general_path: BEGIN
        -- The parts of the result.
        DECLARE kind VARCHAR(8) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci DEFAULT IF(existed IS NULL, 'gone', 'missing');
        DECLARE number BIGINT;
        DECLARE granted, states, refused LONGTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci DEFAULT '';
        DECLARE withdrawing BOOLEAN DEFAULT trying AND known;
        DECLARE head_revoked, fits BOOLEAN;
        DECLARE remaining LONGTEXT CHARACTER SET utf8mb4 DEFAULT claims;
        DECLARE next_id CHAR(32) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci;

        -- After the tables were lost, a lock that looks free may have a holder. The pause holds it as another application would.
        IF holding = 0 AND NOT blocked AND (verb = 'join' OR queued > 0 OR NOT dirty AND NOT fresh) THEN
            SELECT MAX(token) INTO new_end FROM leasehold_note WHERE peer = _binary 'leasehold: pause';
            IF new_end > at THEN
                SET blocked = TRUE, old_end = new_end;
                UPDATE distributed_locks
                   SET owner_id = 'leasehold pause (lost tables)', expires_at = FROM_UNIXTIME(old_end * 0.000001),
                       created_at = FROM_UNIXTIME(at * 0.000001)
                 WHERE lock_name = wanted;
            END IF;
        END IF;

        SET head_seq = 0;
        granting: LOOP
            -- Grant the lock to waiters in queue order, as far as the capacity allows.
            in_order: WHILE is_exclusive AND holding < queued AND taken < current AND NOT blocked DO
                SELECT seq, id, peer, weight, revoked INTO head_seq, head_id, head_peer, head_weight, head_revoked
                  FROM leasehold_claim WHERE name = wanted AND seq > head_seq AND NOT held ORDER BY seq LIMIT 1;
                IF taken + head_weight > current THEN
                    LEAVE in_order;
                END IF;
                UPDATE leasehold_claim
                   SET held = TRUE, keep_until = IF(at_least > 0, at + at_least, keep_until),
                       deadline = GREATEST(deadline, at + IF(NOT revoked AND FIND_IN_SET(HEX(id), claims), for_ttl, 0), at + at_least)
                 WHERE name = wanted AND seq = head_seq;
                SET taken = taken + head_weight, holding = holding + 1, dirty = TRUE;
                -- A revoked claim keeps its position until it expires, and is not notified.
                IF head_revoked THEN
                    ITERATE in_order;
                ELSEIF head_peer = caller OR FIND_IN_SET(HEX(head_id), claims) THEN
                    SET granted = CONCAT(granted, HEX(head_id), ':', head_seq, ' ');
                ELSEIF ORD(SUBSTRING(head_peer, 16)) & 1 THEN
                    INSERT INTO leasehold_note (peer, token, id, written) VALUES (head_peer, head_seq, head_id, at);
                END IF;
            END WHILE;
            IF NOT withdrawing THEN
                LEAVE granting;
            END IF;
            -- A try removes its claims if they still wait, which may admit the claims behind them.
            SELECT COALESCE(GROUP_CONCAT(HEX(id), ':taken ' SEPARATOR ''), '') INTO refused FROM leasehold_claim
             WHERE name = wanted AND FIND_IN_SET(HEX(id), claims) AND NOT held AND NOT revoked;
            DELETE FROM leasehold_claim WHERE name = wanted AND FIND_IN_SET(HEX(id), claims) AND NOT held AND NOT revoked;
            SET queued = queued - ROW_COUNT(), head_seq = 0, withdrawing = FALSE;
        END LOOP;

        joining: WHILE verb = 'join' AND remaining <> '' DO
            SET next_id = LEFT(remaining, 32), remaining = SUBSTRING(remaining, 34),
                fits = NOT blocked AND holding = queued AND taken + of_weight <= of_capacity;
            IF FIND_IN_SET(next_id, died) THEN
                ITERATE joining;
            ELSEIF known THEN
                IF LOCATE(next_id, refused) OR EXISTS (SELECT 1 FROM leasehold_claim WHERE name = wanted AND id = UNHEX(next_id)) THEN
                    ITERATE joining;
                END IF;
            END IF;
            IF queued > 0 AND current <> of_capacity THEN
                SET kind = 'capacity', number = current;
                LEAVE joining;
            ELSEIF trying AND NOT fits THEN
                SET refused = CONCAT(refused, next_id, ':taken ');
                ITERATE joining;
            ELSEIF queued >= queue_max THEN
                SET kind = 'full';
                LEAVE joining;
            END IF;
            SET new_end = at + IF(fits, GREATEST(for_ttl, for_at_least), LEAST(for_ttl, waiting_ttl));
            -- NEXTVAL is explicit, because a sequence as the column's default has crashed MariaDB 10.11 in procedures.
            INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, held,
                                         revoked, owner, payload)
            VALUES (wanted, /*M!100300 LAST_INSERT_ID(NEXTVAL(leasehold_token)) */ /*!80000 NULL */, UNHEX(next_id), caller,
                    of_capacity, of_weight, for_ttl, for_at_least, at, new_end, IF(fits AND for_at_least > 0, at + for_at_least, 0),
                    fits, FALSE, by_owner, with_payload);
            IF fits THEN
                SET granted = CONCAT(granted, next_id, ':', LAST_INSERT_ID(), ' '), taken = taken + of_weight,
                    holding = holding + 1, dirty = TRUE;
            ELSE
                SET states = CONCAT(states, next_id, IF(blocked, ':behind:', ':queued:'), queued + blocked, ':',
                                    IF(blocked, LEAST(COALESCE(first_end, old_end), old_end), first_end) - at, ' ');
            END IF;
            SET queued = queued + 1, current = of_capacity, first_end = LEAST(COALESCE(first_end, new_end), new_end);
        END WHILE;
        IF holding < queued AND NOT trying THEN
            CALL leasehold_await(at);
        END IF;

        IF known THEN
            UPDATE leasehold_claim
               SET deadline = GREATEST(deadline, at + IF(held, for_ttl, LEAST(for_ttl, waiting_ttl))), ttl = GREATEST(ttl, for_ttl)
             WHERE name = wanted AND FIND_IN_SET(HEX(id), claims) AND NOT revoked;
            SET dirty = dirty OR own_held;
            SELECT GROUP_CONCAT(CONCAT_WS(':', HEX(id), IF(held, 'held', IF(blocked, 'behind', 'queued')), IF(held, seq, ahead + blocked),
                                          IF(blocked, LEAST(COALESCE(ahead_end, old_end), old_end), ahead_end) - at) SEPARATOR ' ')
              INTO states
              FROM (SELECT id, seq, held, revoked, ROW_NUMBER() OVER (ORDER BY seq) - 1 AS ahead,
                           MIN(deadline) OVER (ORDER BY seq ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS ahead_end
                      FROM leasehold_claim WHERE name = wanted) c
             WHERE FIND_IN_SET(HEX(id), claims) AND NOT revoked;
        END IF;

        -- Write the current holder and expiry to distributed_locks, or delete the row if no claim holds.
        IF (dirty OR fresh OR queued = 0) AND NOT blocked THEN
            SET new_end = NULL;
            IF queued > 0 THEN
                SELECT IF(MAX(weight = capacity), CONCAT('leasehold:', LOWER(HEX(MIN(id)))), shared), MAX(deadline)
                  INTO new_owner, new_end FROM leasehold_claim WHERE name = wanted AND held;
            END IF;
            IF new_end IS NULL THEN
                DELETE FROM distributed_locks WHERE lock_name = wanted;
            ELSEIF fresh OR new_owner <> old_owner OR new_end <> old_end THEN
                UPDATE distributed_locks
                   SET created_at = IF(LEFT(old_owner, {ID_END}) = new_owner, created_at, FROM_UNIXTIME(at * 0.000001)),
                       owner_id = new_owner, expires_at = FROM_UNIXTIME(new_end * 0.000001)
                 WHERE lock_name = wanted;
            END IF;
        END IF;
        SET @leasehold_told = CONCAT(@leasehold_told, kind, ',', COALESCE(number, ''), ',', granted, ',', COALESCE(existed, states, ''), ' ',
                                     refused, ';');
    END;
END
;;
