package leasehold;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/**
 * A candidacy in an election. It retries through outages. Without {@link Election#atMost}, it
 * rejoins the queue of candidates each time it loses the lead.
 */
public final class Campaign implements AutoCloseable {
  /** The open campaigns, which are kept here so that their clients are not garbage-collected. */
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
   * Waits until this candidate leads. If the timeout ends first, the result is empty and the
   * candidacy continues.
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
   * Gives up the lead, or leaves the queue of candidates, until {@link #stand} is called. Stop the
   * leader's work first.
   */
  public void resign() {
    Calls.run(message("resign"));
  }

  /**
   * Rejoins the queue of candidates at its end, after {@link #resign} or after a term in an
   * election with {@link Election#atMost}.
   */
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

  static void closeAll(Client client) {
    OPEN.stream().filter(campaign -> campaign.request.client() == client).forEach(Campaign::close);
  }

  private Json message(String op) {
    return Json.of("op", op, "hold", handle);
  }

  /**
   * Returns the known {@code Term} for this result if there is one, and frees the duplicate native
   * handle. It also frees the terms that have ended, because callers do not close terms.
   */
  private Term keep(Json held) {
    Term fresh;
    try {
      fresh = new Term(held);
    } catch (Throwable e) {
      Calls.undo(held);
      throw e;
    }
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
