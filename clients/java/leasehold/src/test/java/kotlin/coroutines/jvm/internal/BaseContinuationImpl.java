package kotlin.coroutines.jvm.internal;

/** Stands in for the frame in which Kotlin runs a coroutine. */
public final class BaseContinuationImpl {
  private BaseContinuationImpl() {}

  public static void resumeWith(Runnable body) {
    body.run();
  }
}
