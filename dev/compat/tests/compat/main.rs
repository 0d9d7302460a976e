//! The HTTP API of the last release is still there, and what any release stored still opens. See `dev/compat/README.md`.

mod openapi;
mod stored;
