-- Rejects writes to {table} that carry a stale fencing token. A connection declares its token by defining the function
-- leasehold_token(), which returns it. In Rust, `leasehold_fence::sql::declare` does that; in Python:
--   connection.create_function("leasehold_token", 0, lambda: int(os.environ["LEASEHOLD_TOKEN"]))
-- A connection without it gets "no such function: leasehold_token", and so does the `sqlite3` shell. Not checked: a
-- holder's reads before its first write, unless it records its token first; rows that INSERT OR REPLACE removes because of
-- another key than that of the new row, unless PRAGMA recursive_triggers is on; and users who may drop the triggers. If the
-- lock is named after a generated rowid, insert it explicitly, because the trigger runs before it is assigned. A row is
-- refused if a column that its lock is named after is NULL: fill in existing rows first.
DROP TRIGGER IF EXISTS {trigger}_insert;
CREATE TRIGGER {trigger}_insert BEFORE INSERT ON {table} FOR EACH ROW BEGIN
  SELECT RAISE(ABORT, 'no fencing token: leasehold_token() did not return a number')
    WHERE typeof(leasehold_token()) NOT IN ('integer', 'real');
  SELECT RAISE(ABORT, 'the lock of this row has no name: a column that it is named after is NULL')
    WHERE {new_lock} IS NULL;
  SELECT RAISE(ABORT, 'the fencing token is stale') FROM {marks}
    WHERE name = {new_lock} AND max(exclusive_token, shared_token) > leasehold_token();
  INSERT INTO {marks} (name, exclusive_token) VALUES ({new_lock}, leasehold_token())
    ON CONFLICT (name) DO UPDATE SET exclusive_token = excluded.exclusive_token;
END;
DROP TRIGGER IF EXISTS {trigger}_update;
CREATE TRIGGER {trigger}_update BEFORE UPDATE ON {table} FOR EACH ROW BEGIN
  SELECT RAISE(ABORT, 'no fencing token: leasehold_token() did not return a number')
    WHERE typeof(leasehold_token()) NOT IN ('integer', 'real');
  SELECT RAISE(ABORT, 'the lock of this row has no name: a column that it is named after is NULL')
    WHERE {old_lock} IS NULL OR {new_lock} IS NULL;
  SELECT RAISE(ABORT, 'the fencing token is stale') FROM {marks}
    WHERE name = {old_lock} AND max(exclusive_token, shared_token) > leasehold_token();
  INSERT INTO {marks} (name, exclusive_token) VALUES ({old_lock}, leasehold_token())
    ON CONFLICT (name) DO UPDATE SET exclusive_token = excluded.exclusive_token;
  SELECT RAISE(ABORT, 'the fencing token is stale') FROM {marks}
    WHERE name = {new_lock} AND max(exclusive_token, shared_token) > leasehold_token();
  INSERT INTO {marks} (name, exclusive_token) VALUES ({new_lock}, leasehold_token())
    ON CONFLICT (name) DO UPDATE SET exclusive_token = excluded.exclusive_token;
END;
DROP TRIGGER IF EXISTS {trigger}_delete;
CREATE TRIGGER {trigger}_delete BEFORE DELETE ON {table} FOR EACH ROW BEGIN
  SELECT RAISE(ABORT, 'no fencing token: leasehold_token() did not return a number')
    WHERE typeof(leasehold_token()) NOT IN ('integer', 'real');
  SELECT RAISE(ABORT, 'the lock of this row has no name: a column that it is named after is NULL')
    WHERE {old_lock} IS NULL;
  SELECT RAISE(ABORT, 'the fencing token is stale') FROM {marks}
    WHERE name = {old_lock} AND max(exclusive_token, shared_token) > leasehold_token();
  INSERT INTO {marks} (name, exclusive_token) VALUES ({old_lock}, leasehold_token())
    ON CONFLICT (name) DO UPDATE SET exclusive_token = excluded.exclusive_token;
END;
