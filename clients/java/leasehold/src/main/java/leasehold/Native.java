package leasehold;

/**
 * The methods of the native library. Text is passed as UTF-8, because JNI's own encoding differs.
 */
final class Native {
  private Native() {}

  /** Opens the session. Returns why that failed, or no bytes. */
  static native byte[] open();

  /** Runs a message of the shared binding, and returns the response. */
  static native byte[] request(byte[] message, int waitMillis);

  static native byte[] events(int waitMillis);

  static native long remainingNanos(long hold);

  static native boolean isCurrent(long hold);
}
