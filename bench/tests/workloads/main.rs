//! The benchmarks run and count correctly.

mod all;
mod redis;
