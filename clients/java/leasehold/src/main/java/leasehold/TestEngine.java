package leasehold;

import org.jspecify.annotations.Nullable;

/**
 * An in-memory engine for one test. Only its own clients see its locks and job records. A fault
 * that a {@code make} method injects takes effect at once, and lasts until {@link #restore}. As a
 * bean, it replaces the engine of the Spring Boot starter.
 */
public final class TestEngine implements AutoCloseable {
  private final long handle;

  /** Creates an engine without locks. */
  public TestEngine() {
    NativeLibrary.start();
    handle = Calls.run(Json.of("op", "testEngine")).integer();
  }

  /** Returns a new client, which stands for one process. */
  public Client connect() {
    return builder().connect();
  }

  /** Returns a builder for a client with further settings. */
  public Leasehold.Builder builder() {
    return new Leasehold.Builder("memory:", Json.of("testEngine", handle));
  }

  /**
   * Makes the lock behave as if another client held it. A wait with a timeout fails at once, and a
   * wait without one lasts until the lock is restored.
   */
  public void makeBusy(String name) {
    set(Arguments.text("the name", name), "busy");
  }

  /** Takes the lock from its holders, and from each new holder as soon as it is granted. */
  public void makeLost(String name) {
    set(Arguments.text("the name", name), "lost");
  }

  /** Makes requests for the lock throw {@link UnavailableException}, and stops its renewals. */
  public void makeUnreachable(String name) {
    set(Arguments.text("the name", name), "unreachable");
  }

  /** Makes the whole engine unreachable. */
  public void makeUnreachable() {
    set(null, "unreachable");
  }

  /** Ends the fault of one lock. */
  public void restore(String name) {
    set(Arguments.text("the name", name), null);
  }

  /** Ends {@link #makeUnreachable()}. */
  public void restore() {
    set(null, null);
  }

  /** Frees the engine once its clients are gone. */
  @Override
  public void close() {
    Calls.drop(handle);
  }

  private void set(@Nullable String name, @Nullable String fault) {
    Calls.run(Json.of("op", "fault", "testEngine", handle, "name", name, "fault", fault));
  }
}
