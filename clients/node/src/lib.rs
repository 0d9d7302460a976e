//! The Node addon leasehold-native.
