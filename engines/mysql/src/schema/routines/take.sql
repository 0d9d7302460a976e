-- MySQL only, and optional: the fast path for an exclusive claim on a free lock. It runs its own transaction, and writes the
-- rows that `leasehold_work` would write. It returns the token. If the lock has a row or a claim, or locks are paused, it
-- changes nothing and returns 0, except that it passes a try to `leasehold_work`, and returns NULL and that result.
/*!80000 DROP PROCEDURE IF EXISTS leasehold_take */ /*M!100300 DO 0 */
;;
/*M!100300 DO 0 */ /*!80000 CREATE PROCEDURE leasehold_take(
    trying      BOOLEAN,
    caller      BINARY(16),
    wanted      VARBINARY(255),
    claim       CHAR(32) CHARACTER SET utf8mb4, -- the id, in lower-case hexadecimal
    for_ttl     BIGINT,
    of_capacity INT,
    by_owner    VARCHAR(255) CHARACTER SET utf8mb4
)
MODIFIES SQL DATA
SQL SECURITY INVOKER
take: BEGIN
    DECLARE in_use BOOLEAN DEFAULT FALSE;
    DECLARE at BIGINT;
    -- A refused try must not lock the row.
    IF trying THEN
        SELECT COUNT(*) INTO in_use FROM distributed_locks WHERE lock_name = wanted;
    END IF;
    IF NOT in_use THEN
        START TRANSACTION;
        attempt: BEGIN
            -- Another transaction has inserted or locked the row.
            DECLARE EXIT HANDLER FOR 1062, 1205, 3572 BEGIN END;
            -- The caller may die before it can roll back.
            DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
            -- Unlike the INSERT, this read does not wait for a row that another transaction has locked.
            SELECT COUNT(*), CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED) INTO in_use, at
              FROM distributed_locks WHERE lock_name = wanted FOR SHARE NOWAIT;
            IF in_use THEN
                LEAVE attempt;
            END IF;
            INSERT INTO distributed_locks (lock_name, owner_id, expires_at, created_at)
            VALUES (wanted, CONCAT('leasehold:', claim), FROM_UNIXTIME((at + for_ttl) * 0.000001), FROM_UNIXTIME(at * 0.000001));
            -- The row is locked now, so no claim can join before the commit.
            SELECT EXISTS (SELECT 1 FROM leasehold_claim FORCE INDEX (PRIMARY) WHERE name = wanted)
                   OR EXISTS (SELECT 1 FROM leasehold_note WHERE peer = _binary 'leasehold: pause' AND token > at) INTO in_use;
            IF in_use THEN
                LEAVE attempt;
            END IF;
            INSERT INTO leasehold_claim (name, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, held,
                                         revoked, owner)
            VALUES (wanted, UNHEX(claim), caller, of_capacity, of_capacity, for_ttl, 0, at, at + for_ttl, 0, TRUE, FALSE, by_owner);
            COMMIT;
            SELECT LAST_INSERT_ID();
            LEAVE take;
        END;
        ROLLBACK;
    END IF;
    IF trying THEN
        SET @leasehold_told = '', @leasehold_try = TRUE;
        START TRANSACTION;
        CALL leasehold_work('join', 'none', caller, wanted, claim, for_ttl, of_capacity, of_capacity, 0, by_owner, NULL);
        COMMIT;
        SELECT NULL, @leasehold_told;
    ELSE
        SELECT 0;
    END IF;
END */
;;
