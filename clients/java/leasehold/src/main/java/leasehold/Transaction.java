package leasehold;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;

/**
 * The locks that last until one database transaction ends. A framework creates this object on the
 * transaction's thread, and reports the transaction's events to it; see {@link Transactions}.
 *
 * <p>A lock that was taken with {@link Options#untilCommit} stays without a limit. A lock that is
 * only <em>kept</em>, because its block ended inside the transaction, is given up if it delays
 * another caller for too long. The transaction then cannot commit.
 */
public final class Transaction {
  final BooleanSupplier isAttached;
  final long begunNanos = System.nanoTime();
  final Machine machine = new Machine();
  private final Kind kind;
  private final Writes writes;
  private final ThreadTransactions thread = ThreadTransactions.current();
  private final List<Guard> guards = new ArrayList<>();
  private final Map<String, Hold> holds = new HashMap<>();
  private volatile State state = State.OPEN;
  private volatile boolean hasKept;

  /** Whether an inner transaction may have written under one of its kept locks. */
  volatile boolean hasLent;

  /**
   * Notes that the calling thread has begun a transaction. While it is not the {@linkplain
   * Transactions#current current} one, {@code isAttached} tells whether the thread can still write
   * in it, as it can inside a transaction on another database.
   */
  public Transaction(Kind kind, BooleanSupplier isAttached) {
    this(kind, isAttached, Writes.UNKNOWN);
  }

  /** The same, for a framework that can tell when the transaction has written nothing. */
  public Transaction(Kind kind, BooleanSupplier isAttached, Writes writes) {
    this.kind = kind;
    this.isAttached = isAttached;
    this.writes = writes;
    if (kind != Kind.READ_ONLY) {
      thread.open.add(this);
    }
  }

  /** What a transaction is for. Only a {@code WRITING} one keeps locks beyond their blocks. */
  public enum Kind {
    /** It may write. */
    WRITING,
    /** It is declared as read-only. */
    READ_ONLY,
    /** A test framework has wrapped it around a test. */
    TEST
  }

  /**
   * What is certain about a transaction's writes, including those that wait for its commit. In any
   * doubt the answer is false. It is asked only on the transaction's thread, and must not throw.
   */
  public interface Writes {
    /** Nothing is certain. */
    Writes UNKNOWN = new Writes() {};

    /** Returns whether it has written nothing. An inner transaction may then borrow its locks. */
    default boolean areNone() {
      return false;
    }

    /**
     * Called before a job's work. The result tells afterwards whether that work has written nothing
     * here, so that the job does not depend on the commit.
     */
    default BooleanSupplier watch() {
      return () -> false;
    }
  }

  /** Returns whether it has kept a lock beyond that lock's block. */
  public boolean hasKeptLocks() {
    return hasKept && isOpen();
  }

  /** Notes that a savepoint has been set. */
  public void setSavepoint(Object savepoint) {
    machine.setSavepoint(savepoint);
  }

  /** Notes a rollback to a savepoint, which fails the jobs whose writes it undoes. */
  public void rollBackTo(Object savepoint) {
    machine.rollBackTo(savepoint);
  }

  /**
   * Checks the locks directly before the commit. No lock is given up after this call, so an ORM
   * must have flushed its writes, which can wait for a rival's row locks.
   *
   * @throws LostException if the transaction must roll back
   */
  public synchronized void prepareCommit() {
    if (!isOpen()) {
      return;
    }
    List<Guard> written = kind == Kind.READ_ONLY ? List.of() : guards;
    written.forEach(guard -> guard.hold.beginCheck());
    LostException loss = null;
    try {
      machine.prepare();
      state = State.COMMITTING;
    } catch (LostException e) {
      loss = e;
    } finally {
      written.forEach(guard -> guard.hold.endCheck(state == State.COMMITTING ? this : null));
    }
    if (loss != null) {
      throw refuse(loss);
    }
  }

  /** Gives the loss the progress of the work under all locks that have ended. */
  private LostException refuse(LostException loss) {
    List<Guard> ended = guards.stream().filter(guard -> !guard.isValid()).toList();
    List<Guard> affected = ended.isEmpty() ? guards : ended;
    affected.stream().findFirst().ifPresent(guard -> guard.hold.refuse(loss, this));
    affected.forEach(guard -> guard.hold.widen(loss));
    return loss;
  }

  /**
   * Notes the transaction's end, and releases the kept locks. Pass true only if it is known to have
   * committed. A second call does nothing.
   */
  public void end(boolean hasCommitted) {
    List<Guard> ended;
    synchronized (this) {
      if (!isOpen()) {
        return;
      }
      boolean mayHaveCommitted = hasCommitted || state == State.COMMITTING;
      if (mayHaveCommitted && kind != Kind.READ_ONLY) {
        thread.committedNanos = System.nanoTime();
      }
      state = mayHaveCommitted ? State.COMMIT_SENT : State.ROLLED_BACK;
      thread.open.remove(this);
      ended = List.copyOf(guards);
      guards.clear();
      holds.clear();
    }
    try {
      machine.end(hasCommitted);
    } finally {
      ended.forEach(guard -> guard.keepers.unpin(null));
    }
  }

  boolean isOpen() {
    return state == State.OPEN || state == State.COMMITTING;
  }

  /** Whether a loss can still keep it from committing. */
  boolean canRefuse() {
    return state == State.OPEN;
  }

  boolean isRolledBack() {
    return state == State.ROLLED_BACK;
  }

  /** Its connection may be asked only by its own thread, and only until the commit begins. */
  Writes writes() {
    boolean canAsk = kind == Kind.WRITING && canRefuse() && thread == ThreadTransactions.current();
    return canAsk ? writes : Writes.UNKNOWN;
  }

  /** Makes the commit depend on a guard with {@code untilCommit}. */
  synchronized void join(Guard guard) {
    machine.report("untilEnd", guard);
    add(guard);
  }

  /** Reports a guard whose block is ending, and returns whether it has pinned that guard. */
  synchronized boolean keep(Guard guard, boolean isUnwritten) {
    if (kind != Kind.WRITING || !isOpen()) {
      return false;
    }
    machine.report(isUnwritten ? "mayHaveWritten" : "wrote", guard);
    // A loop that takes one lock again and again must not collect its guards.
    if (!guard.keepers.isWatching()
        && guard.names().stream().allMatch(name -> holds.get(name) == guard.hold)) {
      return false;
    }
    hasKept = true;
    add(guard);
    return true;
  }

  private void add(Guard guard) {
    guard.keepers.pin();
    guards.add(guard);
    guard.names().forEach(name -> holds.put(name, guard.hold));
  }

  /** The latest hold through which it has a lock of this name. */
  synchronized @Nullable Hold hold(String name) {
    return holds.get(name);
  }

  private enum State {
    OPEN,
    COMMITTING,
    COMMIT_SENT,
    ROLLED_BACK
  }
}
