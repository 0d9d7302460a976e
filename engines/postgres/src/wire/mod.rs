pub(crate) mod reply;
pub(crate) mod request;
