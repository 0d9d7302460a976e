package leasehold;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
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
  /** The transactions that have kept locks, and have not begun to commit. */
  private static final Set<Transaction> KEEPING = ConcurrentHashMap.newKeySet();

  final BooleanSupplier isAttached;
  final long begunNanos = System.nanoTime();
  private final Kind kind;
  private final ThreadTransactions thread = ThreadTransactions.current();
  private final List<Member> members = new ArrayList<>();
  private final Map<Key, Guard> byName = new HashMap<>();

  /** For each savepoint, the number of members that precede it. */
  private final Map<Object, Integer> savepoints = new HashMap<>();

  private final AtomicBoolean isPolling = new AtomicBoolean();
  private volatile State state = State.OPEN;
  private @Nullable GivenUp givenUp;

  /**
   * Notes that the calling thread has begun a transaction. While it is not the {@linkplain
   * Transactions#current current} one, {@code isAttached} tells whether the thread can still write
   * in it, as it can inside a transaction on another database.
   */
  public Transaction(Kind kind, BooleanSupplier isAttached) {
    this.kind = kind;
    this.isAttached = isAttached;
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

  /** Returns whether it has kept a lock beyond that lock's block. */
  public boolean hasKeptLocks() {
    return KEEPING.contains(this);
  }

  /** Notes that a savepoint has been set. */
  public synchronized void setSavepoint(Object savepoint) {
    savepoints.put(savepoint, members.size());
  }

  /** Notes a rollback to a savepoint, which fails the jobs that have run since. */
  public synchronized void rollBackTo(Object savepoint) {
    int first = Math.min(savepoints.getOrDefault(savepoint, 0), members.size());
    members.subList(first, members.size()).forEach(member -> member.guard.markFailed());
  }

  /**
   * Checks the locks directly before the commit. No lock is given up after this call, so an ORM
   * must have flushed its writes, which can wait for a rival's row locks.
   *
   * @throws LostException if the transaction must roll back
   */
  public synchronized void prepareCommit() {
    if (givenUp != null) {
      throw givenUp.hold.refuse(new LostException(givenUp.message), this);
    }
    for (Member member : members) {
      if (member.guard.isDelivered && kind == Kind.READ_ONLY) {
        member.guard.checkFor(this);
      } else if (member.guard.isDelivered) {
        member.guard.hold.admit(member.guard, this);
      }
    }
    state = State.COMMITTING;
  }

  /**
   * Notes the transaction's end, and releases the kept locks. Pass true only if it is known to have
   * committed. A second call does nothing.
   */
  public void end(boolean hasCommitted) {
    List<Member> ended;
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
      if (members.isEmpty()) {
        return;
      }
      ended = List.copyOf(members);
      members.clear();
      byName.clear();
      KEEPING.remove(this);
    }
    release(ended, hasCommitted);
  }

  private static void release(List<Member> ended, boolean hasCommitted) {
    if (!hasCommitted) {
      ended.forEach(member -> member.guard.markFailed());
    }
    ended.stream().filter(member -> member.isKept).forEach(member -> member.guard.leave());
  }

  boolean isOpen() {
    return state == State.OPEN || state == State.COMMITTING;
  }

  boolean isRolledBack() {
    return state == State.ROLLED_BACK;
  }

  /** Makes the commit depend on a guard with {@code untilCommit}, which releases itself. */
  synchronized void join(Guard guard) {
    members.add(new Member(guard, false));
    if (guard.isJob()) {
      byName.put(new Key(guard.client(), guard.name()), guard);
    }
  }

  /** Keeps a guard whose block is ending, and returns whether that delays its release. */
  synchronized boolean keep(Guard guard) {
    if (kind != Kind.WRITING
        || !isOpen()
        || guard.isReentry() && guard.names().stream().allMatch(name -> has(guard, name))) {
      return false;
    }
    if (givenUp != null) {
      guard.markFailed();
      return false;
    }
    guard.delayRelease();
    members.add(new Member(guard, true));
    guard.names().forEach(name -> byName.put(new Key(guard.client(), name), guard));
    KEEPING.add(this);
    return true;
  }

  /** Checks a kept guard, unless another thread has ended this transaction and so released it. */
  synchronized void check(Guard guard) {
    if (state == State.OPEN) {
      guard.checkFor(this);
    } else if (state == State.COMMITTING) {
      guard.check();
    }
  }

  /** Whether the guard has only re-entered a lock that this transaction already has. */
  private boolean has(Guard guard, String name) {
    Guard earlier = kept(guard.client(), name);
    return earlier != null && earlier.hold(name) == guard.hold(name);
  }

  /** The guard through which this transaction keeps a lock, or has run a job. */
  synchronized @Nullable Guard kept(Client client, String name) {
    return byName.isEmpty() ? null : byName.get(new Key(client, name));
  }

  /** Starts the checks for waiters that are due. */
  static void pollAll() {
    for (Transaction transaction : KEEPING) {
      if (transaction.isPolling.compareAndSet(false, true)) {
        Events.execute(transaction::poll);
      }
    }
  }

  private void poll() {
    try {
      for (Member member : keptMembers()) {
        for (String name : member.takeDueNames()) {
          String reason = findRival(member.guard.client(), name);
          if (reason != null) {
            giveUp(member.guard.hold(name), name, reason);
          }
        }
      }
    } finally {
      isPolling.set(false);
    }
  }

  private synchronized List<Member> keptMembers() {
    return members.stream().filter(member -> member.isKept).toList();
  }

  /** Returns why the lock must be given up, or null if no caller waits for it. */
  private @Nullable String findRival(Client client, String name) {
    try {
      Json answer = hasKeptLocks() ? client.query("what", "hasWaiters", "name", name) : null;
      if (answer != null && answer.value() == null) {
        return "its engine cannot list waiters";
      }
      return answer != null && answer.isTrue() ? "another caller was waiting for it" : null;
    } catch (UnavailableException e) {
      // The next check asks again, and a longer outage ends the lease.
      return null;
    } catch (LeaseholdException | IllegalStateException e) {
      return "its waiters could not be listed (" + e.getMessage() + ")";
    }
  }

  /** Releases all kept locks, because they protect nothing once the commit is ruled out. */
  private void giveUp(Hold hold, String name, String reason) {
    String message =
        "the lock `"
            + name
            + "` was kept after its block for this thread's transaction, and was given up after"
            + " its TTL because "
            + reason
            + ", so that transaction cannot commit; commit sooner, take all locks at once with"
            + " all(), use untilCommit() to keep the lock without a limit, or use endsWithBlock()"
            + " if it does not protect the transaction's data";
    List<Member> kept;
    synchronized (this) {
      if (state != State.OPEN || givenUp != null || hold.isInUse()) {
        return;
      }
      givenUp = new GivenUp(hold, message);
      kept = keptMembers();
      members.removeIf(member -> member.isKept);
      byName.values().removeIf(guard -> !guard.isUntilCommit());
      KEEPING.remove(this);
    }
    release(kept, false);
    Events.warn(message);
  }

  private enum State {
    OPEN,
    COMMITTING,
    COMMIT_SENT,
    ROLLED_BACK
  }

  private record Key(Client client, String name) {}

  private record GivenUp(Hold hold, String message) {}

  private static final class Member {
    final Guard guard;
    final boolean isKept;
    private final long ttlNanos;
    private long polledNanos = System.nanoTime();

    Member(Guard guard, boolean isKept) {
      this.guard = guard;
      this.isKept = isKept;
      ttlNanos = isKept ? guard.ttlNanos() : 0;
    }

    /** The locks that have been neither used nor checked for waiters for one TTL. */
    List<String> takeDueNames() {
      long now = System.nanoTime();
      if (now - polledNanos < ttlNanos) {
        return List.of();
      }
      List<String> due =
          guard.names().stream()
              .filter(name -> !guard.hold(name).isInUse())
              .filter(name -> now - guard.hold(name).usedNanos() >= ttlNanos)
              .toList();
      polledNanos = due.isEmpty() ? polledNanos : now;
      return due;
    }
  }
}
