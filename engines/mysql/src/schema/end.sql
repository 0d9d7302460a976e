-- The schema version is written last, because it tells clients that the installation is complete.
CREATE TABLE IF NOT EXISTS leasehold_schema (
    version INT NOT NULL PRIMARY KEY
) ENGINE = InnoDB
;;
INSERT IGNORE INTO leasehold_schema VALUES (105)
;;
COMMIT
;;
DELIMITER ;
