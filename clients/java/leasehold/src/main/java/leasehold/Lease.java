package leasehold;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/** A view of a held lock, or of several that were locked together. None of its methods does I/O. */
public abstract sealed class Lease permits Guard, Term {
  /**
   * The open leases, by native handle. This map also keeps the clients of held locks from being
   * garbage-collected.
   */
  private static final Map<Long, Lease> OPEN = new ConcurrentHashMap<>();

  final long handle;
  final Hold hold;
  private final List<Json> grants;
  private final List<String> names;
  private final CompletableFuture<LostException> loss = new CompletableFuture<>();
  private volatile boolean isWatched;
  private volatile boolean isTokenRead;

  Lease(Json held, Hold hold) {
    this.hold = hold;
    handle = held.get("hold").integer();
    grants = held.get("grants").list();
    names = held.get("grants").list(grant -> grant.get("name").text());
  }

  /** A constructor's last step, so that one that fails leaves nothing registered. */
  final void open() {
    OPEN.put(handle, this);
  }

  static List<Guard> guardsOf(Client client) {
    return OPEN.values().stream()
        .flatMap(lease -> lease instanceof Guard guard ? Stream.of(guard) : Stream.empty())
        .filter(guard -> guard.request.client() == client)
        .toList();
  }

  /**
   * Returns the lock's name.
   *
   * @throws IllegalStateException if there are several locks
   */
  public String name() {
    if (names.size() > 1) {
      throw new IllegalStateException(
          "this guard has several locks; use names(), token(name) or sequencers()");
    }
    return names.get(0);
  }

  /** Returns the names of all its locks, in the order in which they were given. */
  public List<String> names() {
    return names;
  }

  /**
   * Returns the fencing token, which is higher than those of all earlier holders.
   *
   * @throws IllegalStateException if there are several locks
   */
  public long token() {
    return token(name());
  }

  /** Returns the fencing token of one of its locks. */
  public long token(String name) {
    int index = names.indexOf(name);
    if (index < 0) {
      throw new IllegalArgumentException(
          "this guard has no lock `" + name + "`; use one of " + names);
    }
    isTokenRead = true;
    return grants.get(index).get("token").integer();
  }

  /**
   * Returns one string for each lock, with its name, token and mode, to send to a fence in another
   * process.
   *
   * @throws IllegalArgumentException for the permits of a semaphore
   */
  public List<String> sequencers() {
    if (!grants.get(0).has("sequencer")) {
      throw new IllegalArgumentException(
          "a fence cannot check permits, because several are valid at once; use a mutex or a pool");
    }
    isTokenRead = true;
    return grants.stream().map(grant -> grant.get("sequencer").text()).toList();
  }

  /**
   * Returns whether the lock is held now. The JVM may be paused afterwards, so protect data with a
   * {@link Fence}.
   */
  public boolean isValid() {
    return !remaining().isZero();
  }

  /** Returns how long the lock is held without another renewal; zero once the hold is over. */
  public Duration remaining() {
    return Duration.ofNanos(Native.remainingNanos(handle));
  }

  /** Throws {@link LostException}, with the reason, unless the lock is held now. */
  public void check() {
    Calls.run(Json.of("op", "check", "hold", handle));
  }

  /**
   * Moves the limit of {@code atMost} to this long from now, unless the limit is already later.
   * Call this method in each round of work that may hang. Without {@code atMost}, it only checks
   * the lock.
   *
   * @throws LostException if the hold or the term has ended
   */
  public void extend(Duration time) {
    Arguments.required("the extension", time);
    check();
    Calls.run(Json.of("op", "extend", "hold", handle, "durationMs", time));
  }

  /** Like {@link #check}, for a transaction that cannot commit without the lock. */
  void checkFor(Object transaction) {
    try {
      check();
    } catch (LostException e) {
      throw hold.refuse(e, transaction);
    }
  }

  /**
   * Returns a future that completes when the lock is lost or the term has ended, with the reason as
   * its value. After a normal release, the future fails with a {@link CancellationException} as the
   * cause.
   */
  public CompletableFuture<LostException> lost() {
    if (!isWatched) {
      isWatched = true;
      try {
        Calls.run(Json.of("op", "watch", "hold", handle));
      } catch (LostException expected) {
        // The release has begun, and completes the future.
      }
    }
    return loss.isDone() ? loss.copy() : loss.thenApplyAsync(reason -> reason, Events::execute);
  }

  boolean isTokenRead() {
    return isTokenRead;
  }

  /** Notes that the handle has been freed, with the release's error if there was one. */
  void ended(@Nullable Throwable error) {
    OPEN.remove(handle);
    if (error instanceof LostException reason) {
      loss.complete(reason);
    } else {
      loss.completeExceptionally(new Released());
    }
  }

  static void onLost(long handle, Json failure) {
    Lease lease = OPEN.get(handle);
    if (lease != null) {
      lease.loss.complete(new LostException(failure.get("message").text()));
    }
  }

  @Override
  public String toString() {
    return getClass().getSimpleName() + names + (isValid() ? " (valid)" : " (ended)");
  }

  /** Has no stack trace, because every release creates one. */
  private static final class Released extends CancellationException {
    private static final long serialVersionUID = 1;

    Released() {
      super("the lock has been released");
    }

    @Override
    public Throwable fillInStackTrace() {
      return this;
    }
  }
}
