mod addresses;
pub(crate) mod connector;
pub(crate) mod leader;
pub(crate) mod spawner;
#[cfg(feature = "tls")]
mod tls;
