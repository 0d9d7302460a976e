package leasehold;

import org.jspecify.annotations.Nullable;

/**
 * The hold ended before the work under it did, so the work may have overlapped with another
 * holder's.
 */
public final class LostException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  private final boolean committed;

  /** Null if an earlier version of this library serialized the exception. */
  private volatile @Nullable Progress progress = Progress.NOTHING_SEEN;

  LostException(String message, boolean committed) {
    this(message, committed, Outcome.NOT_APPLIED);
  }

  LostException(String message, boolean committed, Outcome outcome) {
    super(Kind.LOST, message, outcome);
    this.committed = committed;
  }

  /**
   * Returns whether the work's last transaction, of a fence or of Spring, has committed under the
   * lock. It is false if the loss has rolled a transaction back, even after an earlier one
   * committed.
   *
   * <p>This method is deprecated, because it cannot say whether to retry; use {@link #progress}. It
   * has no {@code @Deprecated} annotation, so that builds that treat warnings as errors keep
   * working.
   */
  public boolean committed() {
    return committed;
  }

  /** Returns how far the work got. Only the transactions of fences and of Spring are seen. */
  public Progress progress() {
    return progress == null ? Progress.PARTIAL : progress;
  }

  LostException with(Progress known) {
    progress = known;
    return this;
  }

  /** How far the work under a lost lock got. */
  public enum Progress {
    /**
     * The work that was passed to the lock has returned. No transaction inside or around it is
     * still open, and the loss has caused none to be refused or rolled back. {@code close()} and
     * {@code unlock()} never report this.
     */
    FINISHED,
    /**
     * The work may not have finished, but part of it may be committed: a commit was seen or sent,
     * or the holder's transaction on another thread can still commit. Do not report the work as
     * done, and do not retry it.
     */
    PARTIAL,
    /** No commit was seen or sent. Retry the work if it has no other effects. */
    NOTHING_SEEN
  }
}
