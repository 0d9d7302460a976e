-- No client calls this procedure. It exists because the manual of release 0.9 names it in a GRANT and in a DROP.
/*!80000 DROP PROCEDURE IF EXISTS leasehold_hear */ /*M!100300 DO 0 */
;;
CREATE /*M!100300 OR REPLACE */ PROCEDURE leasehold_hear(caller BINARY(16), looks INT)
SQL SECURITY INVOKER
DO 0
;;
