mod batch;
mod fast_path;
mod join;
mod leave;
mod notify;
mod renew;
mod reply;
