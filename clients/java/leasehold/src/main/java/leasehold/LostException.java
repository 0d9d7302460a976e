package leasehold;

import org.jspecify.annotations.Nullable;

/**
 * The hold ended before the work under it did, so the work may have overlapped with another
 * holder's.
 */
public final class LostException extends LeaseholdException {
  private static final long serialVersionUID = 2;

  /** The transaction that this exception has kept from committing. */
  transient volatile @Nullable Object refused;

  private volatile Progress progress = Progress.PARTIAL;

  LostException(String message) {
    this(message, Outcome.NOT_APPLIED);
  }

  LostException(String message, Outcome outcome) {
    super(Kind.LOST, message, outcome);
  }

  /** Returns what is certain about the work's writes. */
  public Progress progress() {
    return progress;
  }

  LostException with(Progress known) {
    progress = known;
    return this;
  }

  /** What is certain about the writes under a lost lock. */
  public enum Progress {
    /**
     * A fence or a lock has refused its own transaction before the commit was sent, and no other
     * transaction of a fence or of Spring has committed under the lock, or may commit. Retry the
     * work if that transaction was its only effect.
     */
    ROLLED_BACK,
    /**
     * Any part of the work, or all of it, may be stored. Retry the work only if it is idempotent.
     */
    PARTIAL
  }
}
