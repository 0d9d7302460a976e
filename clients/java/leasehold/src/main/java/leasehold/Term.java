package leasehold;

import java.util.List;

/** One period in which a candidate leads. Its token is the term's number. */
public final class Term extends Lease {
  Term(Json held) {
    super(held, new Hold(List.of()));
    open();
  }

  /**
   * Returns whether the candidate still leads. The result turns false one grace period before the
   * lease ends. Start work only while it is true, and finish that work while the term {@linkplain
   * #isValid is valid}.
   */
  public boolean isCurrent() {
    return Native.isCurrent(handle);
  }

  boolean freeIfOver() {
    boolean isOver = !isValid();
    if (isOver) {
      free();
    }
    return isOver;
  }

  void free() {
    Calls.drop(handle);
    ended(new LostException("the term of `" + name() + "` has ended"));
  }
}
