//! The two compatibility promises of the released commits, as tests. See `dev/compat/README.md`.

mod api;
mod extensions;
mod openapi;
mod stored;
