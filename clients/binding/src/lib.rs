//! What the native libraries for Python, Java and Node share.
