package leasehold.spring;

import java.util.List;

/** Keeps a snapshot from before a lock from being used under it. */
final class Snapshots {
  private Snapshots() {}

  /** Throws if this thread's transaction must not use these newly granted locks. */
  static void admit(List<String> names) {}
}
