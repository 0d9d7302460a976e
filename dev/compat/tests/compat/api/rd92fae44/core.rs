//! What d92fae44 added to `leasehold-core`.

use std::str::FromStr;
use std::time::Duration;

use leasehold_core::observe::Observer;
use leasehold_core::{
    All, Client, Error, ErrorKind, Guard, Guards, Lease, Mutex, Name, Node, Permit, Pool, PoolGuard, Result,
    Roles, RwLock, Semaphore, Token,
};
use serde::de::DeserializeOwned;

methods!(Client {
    async fn shutdown_when_idle(&self, timeout: Duration) -> Result<()>;
});

methods!(All {
    async fn lock_within(&self, span: Duration) -> Result<Guards>;
    fn run_within[T, E, F](&self, span: Duration, work: impl FnOnce(Vec<Lease>) -> F) -> impl Future<Output = Result<T, E>>
        where [E: From<Error>, F: Future<Output = Result<T, E>>];
    async fn run_within[T, E, F](&self, span: Duration, work: impl FnOnce(Vec<Lease>) -> F + Send) -> Result<T, E>
        where [T: Send, E: From<Error> + Send, F: Future<Output = Result<T, E>> + Send];
    fn run_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Vec<Lease>) -> F) -> impl Future<Output = Result<T, E>>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
    async fn run_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Vec<Lease>) -> F + Send) -> Result<T, E>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
});

methods!(Mutex {
    fn name(&self) -> &Name;
    async fn lock_within(&self, span: Duration) -> Result<Guard>;
    fn run_within[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [E: From<Error>, F: Future<Output = Result<T, E>>];
    async fn run_within[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F + Send) -> Result<T, E>
        where [T: Send, E: From<Error> + Send, F: Future<Output = Result<T, E>> + Send];
    fn run_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
    async fn run_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F + Send) -> Result<T, E>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
});

methods!(Node {
    fn name(&self) -> &Name;
    async fn lock_within(&self, span: Duration) -> Result<Guard>;
    fn run_within[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [E: From<Error>, F: Future<Output = Result<T, E>>];
    async fn run_within[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F + Send) -> Result<T, E>
        where [T: Send, E: From<Error> + Send, F: Future<Output = Result<T, E>> + Send];
    fn run_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
    async fn run_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F + Send) -> Result<T, E>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
});

methods!(Pool {
    async fn lock_within(&self, span: Duration) -> Result<PoolGuard>;
    fn run_within[T, E, F](&self, span: Duration, work: impl FnOnce(String, Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [E: From<Error>, F: Future<Output = Result<T, E>>];
    async fn run_within[T, E, F](&self, span: Duration, work: impl FnOnce(String, Lease) -> F + Send) -> Result<T, E>
        where [T: Send, E: From<Error> + Send, F: Future<Output = Result<T, E>> + Send];
    fn run_detached[T, E, F](&self, span: Duration, work: impl FnOnce(String, Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
    async fn run_detached[T, E, F](&self, span: Duration, work: impl FnOnce(String, Lease) -> F + Send) -> Result<T, E>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
});

methods!(RwLock {
    fn name(&self) -> &Name;
    async fn read_within(&self, span: Duration) -> Result<Guard>;
    fn run_read_within[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [E: From<Error>, F: Future<Output = Result<T, E>>];
    async fn run_read_within[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F + Send) -> Result<T, E>
        where [T: Send, E: From<Error> + Send, F: Future<Output = Result<T, E>> + Send];
    fn run_read_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
    async fn run_read_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F + Send) -> Result<T, E>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
    async fn write_within(&self, span: Duration) -> Result<Guard>;
    fn run_write_within[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [E: From<Error>, F: Future<Output = Result<T, E>>];
    async fn run_write_within[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F + Send) -> Result<T, E>
        where [T: Send, E: From<Error> + Send, F: Future<Output = Result<T, E>> + Send];
    fn run_write_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
    async fn run_write_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F + Send) -> Result<T, E>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
});

methods!(Semaphore {
    fn name(&self) -> &Name;
    async fn acquire_many_within(&self, permits: u32, span: Duration) -> Result<Permit>;
    async fn acquire_within(&self, span: Duration) -> Result<Permit>;
    fn run_within[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [E: From<Error>, F: Future<Output = Result<T, E>>];
    async fn run_within[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F + Send) -> Result<T, E>
        where [T: Send, E: From<Error> + Send, F: Future<Output = Result<T, E>> + Send];
    fn run_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F) -> impl Future<Output = Result<T, E>>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
    async fn run_detached[T, E, F](&self, span: Duration, work: impl FnOnce(Lease) -> F + Send) -> Result<T, E>
        where [T: Send + 'static, E: From<Error> + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static];
});

methods!([T: Observer] T as Observer {
    fn observe_warning(&self, warning: &str);
});

variants!(ErrorKind { Busy; _ });

implements!(Name: AsRef<str> + DeserializeOwned + FromStr<Err = Error>);
implements!(Name: for<'a> TryFrom<&'a str, Error = Error> + TryFrom<String, Error = Error>);
implements!(Token: DeserializeOwned + FromStr<Err = Error> + TryFrom<u64, Error = Error> + TryFrom<i64, Error = Error>);
implements!(u64: From<Token>);
implements!(i64: From<Token>);
implements!(Roles: Sync);
