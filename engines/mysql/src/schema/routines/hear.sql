-- Only for clients of earlier releases, which call it on a second connection while they wait. It polls leasehold_note every
-- 1 to 10 ms, and returns one client's notifications as `ID:TOKEN ID:TOKEN ...`, or NULL after `looks` polls.
/*!80000 DROP PROCEDURE IF EXISTS leasehold_hear */ /*M!100300 DO 0 */
;;
CREATE /*M!100300 OR REPLACE */ PROCEDURE leasehold_hear(caller BINARY(16), looks INT)
MODIFIES SQL DATA
SQL SECURITY INVOKER
BEGIN
    DECLARE heard, tokens LONGTEXT CHARACTER SET utf8mb4;
    DECLARE pause DOUBLE DEFAULT 0.001;
    WHILE heard IS NULL AND looks > 0 DO
        SELECT GROUP_CONCAT(LOWER(HEX(id)), ':', token SEPARATOR ' '), GROUP_CONCAT(token)
          INTO heard, tokens FROM leasehold_note WHERE peer = caller;
        IF heard IS NULL THEN
            DO SLEEP(pause);
            SET pause = LEAST(pause * 1.1, 0.01);
            SET looks = looks - 1;
        ELSE
            DELETE FROM leasehold_note WHERE peer = caller AND FIND_IN_SET(token, tokens);
        END IF;
    END WHILE;
    SELECT heard;
END
;;
