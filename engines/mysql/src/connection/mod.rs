pub(crate) mod context;
pub(crate) mod endpoint;
pub(crate) mod guarantees;
pub(crate) mod pool;
pub(crate) mod stall;
pub(crate) mod topology;
pub(crate) mod transport;
