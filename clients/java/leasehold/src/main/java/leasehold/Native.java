package leasehold;

/**
 * The methods of the native library. Text is passed as UTF-8, because JNI's own encoding differs.
 */
final class Native {
  private Native() {}

  /**
   * Opens this JVM's session with the native library. Returns an error message, or an empty array
   * on success.
   */
  static native byte[] open();

  /** Handles a JSON message, as clients/binding defines it, and returns the response. */
  static native byte[] request(byte[] message, int waitMillis);

  static native byte[] events(int waitMillis);

  static native long remainingNanos(long hold);

  static native boolean isCurrent(long hold);

  /** With {@code hasEscapes}, a backslash escapes the next character in a plain string. */
  static native boolean endsTransaction(byte[] sql, byte[] dialect, boolean hasEscapes);
}
