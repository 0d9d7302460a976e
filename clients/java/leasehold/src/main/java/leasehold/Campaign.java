package leasehold;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/**
 * A candidacy. It retries through outages, and without {@link Election#atMost} stands again after
 * each loss.
 */
public final class Campaign implements AutoCloseable {
  /** Keeps their clients from being collected. */
  private static final Set<Campaign> OPEN = ConcurrentHashMap.newKeySet();

  private final Request request;
  private final long handle;
  private final List<Term> terms = new ArrayList<>();

  Campaign(Request request, long handle) {
    this.request = request;
    this.handle = handle;
    OPEN.add(this);
  }

  /** Returns the current term, if this candidate leads now. It does no I/O. */
  public Optional<Term> term() {
    return Calls.run(message("term")).optional(this::keep);
  }

  /** Waits until this candidate leads. */
  public Term elected() throws InterruptedException {
    return keep(Calls.runInterruptibly(message("elected")));
  }

  /**
   * Waits until this candidate leads. When the timeout ends, it returns nothing and remains a
   * candidate.
   */
  public Optional<Term> elected(Duration timeout) throws InterruptedException {
    return Calls.runInterruptibly(message("elected").with("timeoutMs", Arguments.timeout(timeout)))
        .optional(this::keep);
  }

  /** Like {@link #elected()}, without blocking. */
  public CompletableFuture<Term> electedAsync() {
    return Calls.start(message("elected"), this::keep, term -> {});
  }

  /**
   * Gives up the lead or the place in the queue until {@link #stand}. Stop the leader's work first.
   */
  public void resign() {
    Calls.run(message("resign"));
  }

  /** Stands again after {@link #resign} or a limited term, at the end of the queue. */
  public void stand() {
    Calls.run(message("stand"));
  }

  /** Resigns, and ends the candidacy. */
  @Override
  public void close() {
    Calls.run(message("release"));
    OPEN.remove(this);
    synchronized (terms) {
      terms.removeIf(Term::freeIfOver);
    }
  }

  private Json message(String op) {
    return Json.of("op", op, "hold", handle);
  }

  /** Keeps one handle for each term, because callers do not close terms. */
  private Term keep(Json held) {
    Term fresh = new Term(held);
    synchronized (terms) {
      terms.removeIf(Term::freeIfOver);
      for (Term known : terms) {
        if (known.token() == fresh.token() && known.isCurrent() == fresh.isCurrent()) {
          fresh.free();
          return known;
        }
      }
      terms.add(fresh);
      return fresh;
    }
  }

  @Override
  public String toString() {
    return "Campaign" + request.names();
  }
}
