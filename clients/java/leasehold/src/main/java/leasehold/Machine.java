package leasehold;

import java.util.HashMap;
import java.util.Map;

/**
 * The native state machine that decides about the locks of one transaction. It is created with the
 * first lock, so a transaction without locks makes no native call.
 */
final class Machine {
  private final Map<Object, String> savepoints = new HashMap<>();
  private long savepointCount;
  private volatile long handle;

  /** Zero before the first lock, and after the end. */
  long handle() {
    return handle;
  }

  synchronized void report(String what, Guard guard) {
    if (handle == 0) {
      handle = Calls.run(Json.of("op", "begin", "undoReleases", false)).integer();
    }
    send(handle, "what", what, "hold", guard.handle);
  }

  synchronized void setSavepoint(Object savepoint) {
    if (handle != 0) {
      String name = Long.toString(++savepointCount);
      savepoints.put(savepoint, name);
      send(handle, "what", "savepoint", "name", name);
    }
  }

  synchronized void rollBackTo(Object savepoint) {
    if (handle != 0) {
      send(handle, "what", "rollBackTo", "name", savepoints.getOrDefault(savepoint, "earlier"));
    }
  }

  /** Reports a statement, which may have set or ended a savepoint. */
  void ran(String sql, String dialect) {
    if (handle != 0) {
      boolean hasEscapes = dialect.equals("mysql");
      send(handle, "what", "ran", "sql", sql, "dialect", dialect, "hasEscapes", hasEscapes);
    }
  }

  void prepare() {
    if (handle != 0) {
      send(handle, "what", "prepare");
    }
  }

  /** Waits for the releases that are due. */
  void end(boolean hasCommitted) {
    long ended = handle;
    if (ended != 0) {
      handle = 0;
      try {
        send(ended, "what", "end", "committed", hasCommitted);
      } catch (LeaseholdException expected) {
        // A loss has been logged, and cannot change the transaction's result.
      }
    }
  }

  private static void send(long transaction, Object... event) {
    Calls.run(Json.of("op", "report", "transaction", transaction, "event", Json.of(event)));
  }
}
