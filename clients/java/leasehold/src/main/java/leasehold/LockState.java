package leasehold;

import java.util.List;

/** One lock, as {@link Client#inspect} saw it. */
public final class LockState {
  private final String name;
  private final int capacity;
  private final List<Claim> claims;

  LockState(Json row) {
    name = row.get(0).text();
    capacity = (int) row.get(1).integer();
    claims = row.get(2).list(Claim::new);
  }

  /** Returns its name. */
  public String name() {
    return name;
  }

  /** Returns the limit on the total weight of its holders, such as the permits of a semaphore. */
  public int capacity() {
    return capacity;
  }

  /** Returns its holders and waiters, in the order in which they are served. */
  public List<Claim> claims() {
    return claims;
  }

  @Override
  public String toString() {
    return "LockState{name=%s, capacity=%s, claims=%s}".formatted(name, capacity, claims);
  }
}
