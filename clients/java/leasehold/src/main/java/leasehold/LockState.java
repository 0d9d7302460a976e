package leasehold;

import java.util.List;

/** One lock, as {@link Client#inspect} saw it. */
public final class LockState {
  private final Json fields;

  LockState(Json fields) {
    this.fields = fields;
  }

  /** Returns its name. */
  public String name() {
    return fields.get("name").text();
  }

  /** Returns the limit on the total weight of its holders, such as the permits of a semaphore. */
  public int capacity() {
    return (int) fields.get("capacity").integer();
  }

  /** Returns its holders and waiters, in the order in which they are served. */
  public List<Claim> claims() {
    return fields.get("claims").list(Claim::new);
  }

  @Override
  public String toString() {
    return "LockState" + fields.value();
  }
}
