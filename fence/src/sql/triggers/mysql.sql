-- Rejects writes to {table} that carry a stale fencing token. A connection declares its token with
--   SET @leasehold_token = 34;
-- and must reset it before the connection is reused: SET @leasehold_token = NULL;
-- A new holder must record its token before it reads: CALL {trigger}_raise('the lock', 34);
-- Do that first in the transaction: under REPEATABLE READ, an earlier read of any table fixes the snapshot.
-- A stale holder gets SQLSTATE LH409, and a writer without a token LH428. Not checked: TRUNCATE, and cascading foreign key
-- actions. If the lock is named after an AUTO_INCREMENT column, insert its value explicitly, because the trigger runs
-- before it is assigned. A row is refused if a column that its lock is named after is NULL: fill in existing rows first. Do
-- not name a lock after a TIMESTAMP column: its text depends on the session's time_zone. Both tables must be InnoDB.
-- Procedures and triggers keep the sql_mode of their creation, so it is set here and restored below.
SET @leasehold_sql_mode = @@SESSION.sql_mode;
SET SESSION sql_mode = 'STRICT_ALL_TABLES';
DELIMITER //
DROP PROCEDURE IF EXISTS {trigger}_raise //
CREATE PROCEDURE {trigger}_raise(IN lock_name LONGTEXT CHARACTER SET utf8mb4, IN token BIGINT)
BEGIN
  DECLARE seen BIGINT;
  IF token IS NULL THEN
    SIGNAL SQLSTATE 'LH428' SET MESSAGE_TEXT = 'no fencing token: SET @leasehold_token before writing';
  END IF;
  IF lock_name IS NULL THEN
    SIGNAL SQLSTATE '22004' SET MESSAGE_TEXT = 'the lock of this row has no name: a column that it is named after is NULL';
  END IF;
  IF OCTET_LENGTH(lock_name) > 255 THEN
    SIGNAL SQLSTATE '22001' SET MESSAGE_TEXT = 'the name of the lock of this row is longer than 255 bytes';
  END IF;
  INSERT INTO {marks} (name, exclusive_token, shared_token) VALUES (lock_name, token, 0)
    ON DUPLICATE KEY UPDATE exclusive_token = IF(token >= GREATEST(exclusive_token, shared_token), token, exclusive_token);
  SELECT GREATEST(exclusive_token, shared_token) INTO seen FROM {marks}
    WHERE name = CAST(lock_name AS BINARY) LIMIT 1 FOR UPDATE;
  IF seen IS NULL OR seen > token THEN
    SIGNAL SQLSTATE 'LH409' SET MESSAGE_TEXT = 'the fencing token is stale';
  END IF;
END //
DROP TRIGGER IF EXISTS {trigger}_insert //
CREATE TRIGGER {trigger}_insert BEFORE INSERT ON {table} FOR EACH ROW
  CALL {trigger}_raise({new_lock}, @leasehold_token) //
DROP TRIGGER IF EXISTS {trigger}_delete //
CREATE TRIGGER {trigger}_delete BEFORE DELETE ON {table} FOR EACH ROW
  CALL {trigger}_raise({old_lock}, @leasehold_token) //
DROP TRIGGER IF EXISTS {trigger}_update //
CREATE TRIGGER {trigger}_update BEFORE UPDATE ON {table} FOR EACH ROW
BEGIN
  CALL {trigger}_raise({old_lock}, @leasehold_token);
  CALL {trigger}_raise({new_lock}, @leasehold_token);
END //
DELIMITER ;
SET SESSION sql_mode = @leasehold_sql_mode;
SET @leasehold_sql_mode = NULL;
