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
-- On MySQL, `GRANT EXECUTE ON PROCEDURE leasehold_take TO USER;` is optional, and makes uncontended locks faster.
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
-- reads. The peer `leasehold: pause` is reserved: its token is the end of the pause after the tables were lost.
CREATE TABLE IF NOT EXISTS leasehold_note (
    peer    BINARY(16) NOT NULL,
    token   BIGINT     NOT NULL,
    id      BINARY(16) NOT NULL,
    written BIGINT     NOT NULL,
    PRIMARY KEY (peer, token)
) ENGINE = InnoDB
;;
