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
