//! The public API of `leasehold-fence` at 7a9a257.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;

use leasehold_core::{Client, Guard, Mode, Mutex, Name, Result, Token};
use leasehold_fence::consul::{ApiError, Entered as ConsulEntered, Locks as ConsulLocks};
use leasehold_fence::etcd::{Connection, Entered as EtcdEntered, Locks as EtcdLocks};
use leasehold_fence::file::{Entered as FileEntered, Fence};
use leasehold_fence::object::{Entered as ObjectEntered, Local};
use leasehold_fence::redis::{Entered as RedisEntered, Script};
use leasehold_fence::sql::{Column, Dialect, Entered as SqlEntered, Table, Transaction};
use leasehold_fence::tower::{
    AddToken, AddTokenLayer, FenceLayer, Fenced, GrpcFenceLayer, GrpcFenced, HEADER,
};
use leasehold_fence::zookeeper::{Entered as ZookeeperEntered, Locks as ZookeeperLocks};
use leasehold_fence::{Entered, Error, Marks, Memory, Sequencer, Stale};

use super::{AutoTraits, any};

// leasehold_fence

functions!(leasehold_fence {
    fn optimistic[T, E: From<leasehold_core::Error>, A: Future<Output = Result<Option<T>, E>>,
        F: Future<Output = Result<T, E>>](tries: u32, lock: &Mutex, attempt: impl FnMut() -> A,
        force: impl FnOnce(Guard) -> F) -> impl Future<Output = Result<T, E>>;
    async fn optimistic[T: Send, E: From<leasehold_core::Error> + Send, A: Future<Output = Result<Option<T>, E>>
        + Send, F: Future<Output = Result<T, E>> + Send](tries: u32, lock: &Mutex, attempt: impl FnMut() -> A + Send,
        force: impl FnOnce(Guard) -> F + Send) -> Result<T, E>;
});

implements!(Entered: Debug + Send + Sync + Unpin);
methods!(Entered {
    fn sequencer(&self) -> &Sequencer;
});

variants!([E] Error<E> { Stale(Stale), Gone(Token), Invalid(leasehold_core::Error), Storage(E); _ });
implements!([E: Send] Error<E>: Send);
implements!([E: Sync] Error<E>: Sync);
implements!([E: Unpin] Error<E>: Unpin);
implements!([E: Debug] Error<E>: Debug);
implements!([E: Display] Error<E>: Display);
implements!([E: std::error::Error + 'static] Error<E>: std::error::Error);
implements!([E] Error<E>: From<Stale>);
methods!([E] Error<E> {
    fn is_refusal(&self) -> bool;
    fn stale(&self) -> Option<Stale>;
});

implements!(Marks: Clone + Copy + PartialEq + Eq + Debug + Default + AutoTraits);
methods!(Marks {
    const fn new(exclusive: u64, shared: u64) -> Marks;
    const fn exclusive(&self) -> u64;
    const fn shared(&self) -> u64;
    fn admit(&mut self, mode: Mode, token: Token) -> Result<(), Stale>;
});

implements!(Memory: Clone + Debug + Default + AutoTraits);
methods!(Memory {
    fn new() -> Memory;
    fn enter(&self, who: impl Into<Sequencer>) -> impl Future<Output = Result<Entered, Stale>>;
    async fn enter(&self, who: impl Into<Sequencer> + Send) -> Result<Entered, Stale>;
    fn marks(&self, name: &Name) -> Marks;
});

implements!(Sequencer: Clone + PartialEq + Eq + Hash + Debug + Display + FromStr<Err = leasehold_core::Error>
    + serde::Serialize + AutoTraits);
implements!(['r] Sequencer: From<&'r Guard> + From<&'r Sequencer>);
implements!(['de] Sequencer: serde::Deserialize<'de>);
implements!(['r] http::HeaderValue: From<&'r Sequencer>);
methods!(Sequencer {
    fn new(name: Name, token: Token, mode: Mode) -> Sequencer;
    fn name(&self) -> &Name;
    fn token(&self) -> Token;
    fn mode(&self) -> Mode;
    async fn is_held(&self, client: &Client) -> Result<bool>;
});

fields!(Stale { presented: Token, seen: u64 });
implements!(Stale: Clone + Copy + PartialEq + Eq + Debug + Display + std::error::Error + AutoTraits);

// leasehold_fence::consul

variants!(ApiError { Http(reqwest::Error), Refused(String); _ });
implements!(ApiError: Debug + Display + std::error::Error + Send + Sync + Unpin);

implements!(ConsulEntered: Debug + Send + Sync + Unpin);
methods!(ConsulEntered {
    async fn get(&mut self, key: &str) -> Result<Option<Vec<u8>>, Error<ApiError>>;
    fn set(&mut self, key: &str, value: impl AsRef<[u8]>) -> impl Future<Output = Result<(), Error<ApiError>>>;
    async fn set(&mut self, key: &str, value: impl AsRef<[u8]> + Send + Sync) -> Result<(), Error<ApiError>>;
    async fn delete(&mut self, key: &str) -> Result<(), Error<ApiError>>;
    async fn transact(&mut self, operations: &[serde_json::Value]) -> Result<Vec<serde_json::Value>, Error<ApiError>>;
});

implements!(ConsulLocks: Clone + Debug + Default + AutoTraits);
methods!(ConsulLocks {
    fn new() -> ConsulLocks;
    fn around(prefix: &str, suffix: &str) -> ConsulLocks;
    fn enter(&self, who: impl Into<Sequencer>, client: reqwest::Client, url: &str)
        -> impl Future<Output = Result<ConsulEntered, Error<ApiError>>>;
    async fn enter(&self, who: impl Into<Sequencer> + Send, client: reqwest::Client, url: &str)
        -> Result<ConsulEntered, Error<ApiError>>;
});

// leasehold_fence::etcd

// `Connection` has a blanket implementation for gRPC channels.
implements!(tonic::transport::Channel: Connection);
implements!([I: tonic::service::Interceptor] tonic::service::interceptor::InterceptedService<tonic::transport::Channel, I>: Connection);

implements!([C: Send] EtcdEntered<C>: Send);
implements!([C: Sync] EtcdEntered<C>: Sync);
implements!([C: Unpin] EtcdEntered<C>: Unpin);
implements!([C: UnwindSafe] EtcdEntered<C>: UnwindSafe);
implements!([C: RefUnwindSafe] EtcdEntered<C>: RefUnwindSafe);
implements!([C: Debug] EtcdEntered<C>: Debug);
methods!([C] EtcdEntered<C> {
    fn contender(&self) -> (&[u8], i64);
});
methods!([C: Connection] EtcdEntered<C> {
    fn get(&mut self, key: impl Into<Vec<u8>>) -> impl Future<Output = Result<Option<Vec<u8>>, Error<tonic::Status>>>;
    async fn get(&mut self, key: impl Into<Vec<u8>> + Send) -> Result<Option<Vec<u8>>, Error<tonic::Status>>
        where [C::Future: Send, C: Send];
    fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>)
        -> impl Future<Output = Result<(), Error<tonic::Status>>>;
    async fn put(&mut self, key: impl Into<Vec<u8>> + Send, value: impl Into<Vec<u8>> + Send)
        -> Result<(), Error<tonic::Status>> where [C::Future: Send, C: Send];
    fn delete(&mut self, key: impl Into<Vec<u8>>) -> impl Future<Output = Result<bool, Error<tonic::Status>>>;
    async fn delete(&mut self, key: impl Into<Vec<u8>> + Send) -> Result<bool, Error<tonic::Status>>
        where [C::Future: Send, C: Send];
});

implements!(EtcdLocks: Clone + Debug + Default + AutoTraits);
methods!(EtcdLocks {
    fn new() -> EtcdLocks;
    fn under(prefix: &str) -> EtcdLocks;
    fn enter[C: Connection](&self, who: impl Into<Sequencer>, connection: C)
        -> impl Future<Output = Result<EtcdEntered<C>, Error<tonic::Status>>>;
    async fn enter[C: Connection + Send](&self, who: impl Into<Sequencer> + Send, connection: C)
        -> Result<EtcdEntered<C>, Error<tonic::Status>> where [C::Future: Send];
});

// leasehold_fence::file

implements!(['f] FileEntered<'f>: Debug + AutoTraits);
methods!(['x] FileEntered<'x> {
    fn read(&self) -> Result<Option<Vec<u8>>, Error<std::io::Error>>;
    fn write(&self, content: &[u8]) -> Result<(), Error<std::io::Error>>;
});

implements!(Fence: Clone + Debug + AutoTraits);
methods!(Fence {
    fn beside(path: impl AsRef<Path>) -> std::io::Result<Fence>;
    fn enter(&self, who: impl Into<Sequencer>) -> Result<FileEntered<'_>, Error<std::io::Error>>;
    fn marks(&self) -> std::io::Result<Marks>;
});

// leasehold_fence::object

functions!(leasehold_fence::object {
    fn enter(who: impl Into<Sequencer>, store: Arc<dyn object_store::ObjectStore>,
        path: impl Into<object_store::path::Path>)
        -> impl Future<Output = Result<ObjectEntered, Error<object_store::Error>>>;
    async fn enter(who: impl Into<Sequencer> + Send, store: Arc<dyn object_store::ObjectStore>,
        path: impl Into<object_store::path::Path> + Send) -> Result<ObjectEntered, Error<object_store::Error>>;
});

implements!(ObjectEntered: Debug + Send + Sync + Unpin);
methods!(ObjectEntered {
    async fn read(&mut self) -> Result<Option<bytes::Bytes>, Error<object_store::Error>>;
    fn write(&mut self, content: impl Into<bytes::Bytes>)
        -> impl Future<Output = Result<(), Error<object_store::Error>>>;
    async fn write(&mut self, content: impl Into<bytes::Bytes> + Send) -> Result<(), Error<object_store::Error>>;
});

implements!(Local: Clone + Debug + Display + object_store::ObjectStore + AutoTraits);
methods!(Local {
    fn new(files: object_store::local::LocalFileSystem) -> Local;
});

// leasehold_fence::redis

functions!(leasehold_fence::redis {
    fn enter[C: redis::aio::ConnectionLike](who: impl Into<Sequencer>, connection: C, key: impl AsRef<[u8]>)
        -> impl Future<Output = Result<RedisEntered<C>, Error<redis::RedisError>>>;
    async fn enter[C: redis::aio::ConnectionLike + Send](who: impl Into<Sequencer> + Send, connection: C,
        key: impl AsRef<[u8]> + Send + Sync) -> Result<RedisEntered<C>, Error<redis::RedisError>>;
});

implements!([C: Send] RedisEntered<C>: Send);
implements!([C: Sync] RedisEntered<C>: Sync);
implements!([C: Unpin] RedisEntered<C>: Unpin);
implements!([C: UnwindSafe] RedisEntered<C>: UnwindSafe);
implements!([C: RefUnwindSafe] RedisEntered<C>: RefUnwindSafe);
implements!([C: Debug] RedisEntered<C>: Debug);
methods!([C: redis::aio::ConnectionLike] RedisEntered<C> {
    fn get[T: redis::FromRedisValue](&mut self, key: impl AsRef<[u8]>)
        -> impl Future<Output = Result<T, Error<redis::RedisError>>>;
    async fn get[T: redis::FromRedisValue + Send](&mut self, key: impl AsRef<[u8]> + Send + Sync)
        -> Result<T, Error<redis::RedisError>> where [C: Send];
    fn set(&mut self, key: impl AsRef<[u8]>, value: impl redis::ToRedisArgs)
        -> impl Future<Output = Result<(), Error<redis::RedisError>>>;
    async fn set(&mut self, key: impl AsRef<[u8]> + Send + Sync, value: impl redis::ToRedisArgs + Send + Sync)
        -> Result<(), Error<redis::RedisError>> where [C: Send];
    fn hset(&mut self, key: impl AsRef<[u8]>, field: impl redis::ToRedisArgs, value: impl redis::ToRedisArgs)
        -> impl Future<Output = Result<(), Error<redis::RedisError>>>;
    async fn hset(&mut self, key: impl AsRef<[u8]> + Send + Sync, field: impl redis::ToRedisArgs + Send + Sync,
        value: impl redis::ToRedisArgs + Send + Sync) -> Result<(), Error<redis::RedisError>> where [C: Send];
    fn del(&mut self, key: impl AsRef<[u8]>) -> impl Future<Output = Result<bool, Error<redis::RedisError>>>;
    async fn del(&mut self, key: impl AsRef<[u8]> + Send + Sync) -> Result<bool, Error<redis::RedisError>>
        where [C: Send];
    fn command[T: redis::FromRedisValue](&mut self, command: &str, key: impl AsRef<[u8]>,
        arguments: impl redis::ToRedisArgs) -> impl Future<Output = Result<T, Error<redis::RedisError>>>;
    async fn command[T: redis::FromRedisValue + Send](&mut self, command: &str, key: impl AsRef<[u8]> + Send + Sync,
        arguments: impl redis::ToRedisArgs + Send + Sync) -> Result<T, Error<redis::RedisError>> where [C: Send];
    fn script[T: redis::FromRedisValue](&mut self, script: &Script, keys: &[impl AsRef<[u8]>],
        arguments: impl redis::ToRedisArgs) -> impl Future<Output = Result<T, Error<redis::RedisError>>>;
    async fn script[T: redis::FromRedisValue + Send](&mut self, script: &Script, keys: &[impl AsRef<[u8]> + Sync],
        arguments: impl redis::ToRedisArgs + Send + Sync) -> Result<T, Error<redis::RedisError>> where [C: Send];
    fn into_inner(self) -> C;
});

implements!(Script: Debug + AutoTraits);
methods!(Script {
    fn new(code: &str) -> Script;
});

// leasehold_fence::sql

functions!(leasehold_fence::sql {
    fn declare(connection: &rusqlite::Connection, who: Option<Sequencer>) -> rusqlite::Result<()>;
});

implements!(Column: Clone + Debug + AutoTraits);
methods!(Column {
    fn new(name: &str) -> Result<Column>;
    fn assignment(&self, who: impl Into<Sequencer>) -> Result<String>;
    fn condition(&self, who: impl Into<Sequencer>) -> Result<String>;
});

variants!(Dialect { Postgres, MySql, Sqlite; _ });
implements!(Dialect: Clone + Copy + PartialEq + Eq + Debug + Hash + Display + FromStr<Err = leasehold_core::Error>
    + AutoTraits);
constant!(Dialect::ALL: [Dialect; 3]);

implements!([T: Send] SqlEntered<T>: Send);
implements!([T: Sync] SqlEntered<T>: Sync);
implements!([T: Unpin] SqlEntered<T>: Unpin);
implements!([T: UnwindSafe] SqlEntered<T>: UnwindSafe);
implements!([T: RefUnwindSafe] SqlEntered<T>: RefUnwindSafe);
implements!([T: Debug] SqlEntered<T>: Debug);
implements!([T] SqlEntered<T>: Deref<Target = T> + DerefMut);
methods!(['x] SqlEntered<mysql_async::Transaction<'x>> {
    async fn commit(self) -> Result<(), mysql_async::Error>;
});
methods!(['x] SqlEntered<rusqlite::Transaction<'x>> {
    fn commit(self) -> rusqlite::Result<()>;
});
methods!(['x, DB: sqlx::Database] SqlEntered<sqlx::Transaction<'x, DB>> {
    async fn commit(self) -> Result<(), sqlx::Error>;
});
methods!([T] SqlEntered<T> {
    fn into_inner(self) -> T;
});
methods!(['x] SqlEntered<tokio_postgres::Transaction<'x>> {
    async fn commit(self) -> Result<(), tokio_postgres::Error>;
});

implements!(Table: Clone + Debug + Default + AutoTraits);
methods!(Table {
    fn enter_blocking['c](&self, who: impl Into<Sequencer>, tx: rusqlite::Transaction<'c>)
        -> Result<SqlEntered<rusqlite::Transaction<'c>>, Error<rusqlite::Error>>;
    fn new() -> Table;
    fn named(name: &str) -> Result<Table>;
    fn name(&self) -> &str;
    fn enter[T: Transaction](&self, who: impl Into<Sequencer>, tx: T)
        -> impl Future<Output = Result<SqlEntered<T>, Error<T::Error>>>;
    async fn enter[T: Transaction + Send](&self, who: impl Into<Sequencer> + Send, tx: T)
        -> Result<SqlEntered<T>, Error<T::Error>> where [T::Error: Send];
});

struct MyTransaction<A>(PhantomData<fn() -> A>);
impl<A> Transaction for MyTransaction<A> {
    type Error = A;
    fn raise(
        &mut self,
        _: &Table,
        _: &Sequencer,
    ) -> impl Future<Output = Result<Option<u64>, Self::Error>> + Send {
        async { any() }
    }
}
implements!(['a] mysql_async::Transaction<'a>: Transaction<Error = mysql_async::Error>);
implements!(['a] sqlx::Transaction<'a, sqlx::Postgres>: Transaction<Error = sqlx::Error>);
implements!(['a] sqlx::Transaction<'a, sqlx::MySql>: Transaction<Error = sqlx::Error>);
implements!(['a] tokio_postgres::Transaction<'a>: Transaction<Error = tokio_postgres::Error>);

// leasehold_fence::sql::schema

functions!(leasehold_fence::sql::schema {
    fn table(dialect: Dialect, table: &Table) -> String;
    fn triggers(dialect: Dialect, marks: &Table, table: &str, lock: &str) -> Result<String>;
});

// leasehold_fence::tower

constant!(HEADER: http::HeaderName);

implements!([S: Send] AddToken<S>: Send);
implements!([S: Sync] AddToken<S>: Sync);
implements!([S: Unpin] AddToken<S>: Unpin);
implements!([S: UnwindSafe] AddToken<S>: UnwindSafe);
implements!([S: RefUnwindSafe] AddToken<S>: RefUnwindSafe);
implements!([S: Clone] AddToken<S>: Clone);
implements!([S: Debug] AddToken<S>: Debug);
implements!([S: tower_service::Service<http::Request<B>>, B] AddToken<S>: tower_service::Service<http::Request<B>,
    Response = S::Response, Error = S::Error, Future = S::Future>);

implements!(AddTokenLayer: Clone + Debug + tonic::service::Interceptor + AutoTraits);
implements!([S] AddTokenLayer: tower_layer::Layer<S, Service = AddToken<S>>);
methods!(AddTokenLayer {
    fn new(who: impl Into<Sequencer>) -> AddTokenLayer;
});

implements!(FenceLayer: Clone + Debug + Send + Sync + Unpin);
implements!([S] FenceLayer: tower_layer::Layer<S, Service = Fenced<S>>);
methods!(FenceLayer {
    fn new(fence: Memory) -> FenceLayer;
    fn lock(self, name: &str) -> FenceLayer;
    fn lock_of(self, lock: impl Fn(&http::Uri) -> String + Send + Sync + 'static) -> FenceLayer;
    fn optional(self) -> FenceLayer;
    fn grpc(self) -> GrpcFenceLayer;
});

implements!([S: Send] Fenced<S>: Send);
implements!([S: Sync] Fenced<S>: Sync);
implements!([S: Unpin] Fenced<S>: Unpin);
implements!([S: Clone] Fenced<S>: Clone);
implements!([S: Debug] Fenced<S>: Debug);
implements!([S: tower_service::Service<http::Request<A>, Response = http::Response<B>> + Clone + Send + 'static,
    A: Send + 'static, B: From<String> + Send + 'static] Fenced<S> where [S::Future: Send,
    S::Error: Send]: tower_service::Service<http::Request<A>, Response = http::Response<B>, Error = S::Error,
    Future = Pin<Box<dyn Future<Output = Result<http::Response<B>, S::Error>> + Send>>>);

implements!(GrpcFenceLayer: Clone + Debug + Send + Sync + Unpin);
implements!([S] GrpcFenceLayer: tower_layer::Layer<S, Service = GrpcFenced<S>>);

implements!([S: Send] GrpcFenced<S>: Send);
implements!([S: Sync] GrpcFenced<S>: Sync);
implements!([S: Unpin] GrpcFenced<S>: Unpin);
implements!([S: Clone] GrpcFenced<S>: Clone);
implements!([S: Debug] GrpcFenced<S>: Debug);
implements!([S: tower_service::Service<http::Request<A>, Response = http::Response<B>> + Clone + Send + 'static,
    A: Send + 'static, B: Default + Send + 'static] GrpcFenced<S> where [S::Future: Send,
    S::Error: Send]: tower_service::Service<http::Request<A>, Response = http::Response<B>, Error = S::Error,
    Future = Pin<Box<dyn Future<Output = Result<http::Response<B>, S::Error>> + Send>>>);

// leasehold_fence::zookeeper

implements!(ZookeeperEntered: Debug + Send + Sync + Unpin);
methods!(ZookeeperEntered {
    async fn get(&self, path: &str)
        -> Result<Option<(Vec<u8>, zookeeper_client::Stat)>, Error<zookeeper_client::CheckWriteError>>;
    async fn set(&self, path: &str, data: &[u8], version: Option<i32>)
        -> Result<(), Error<zookeeper_client::CheckWriteError>>;
    fn writer(&self) -> Result<zookeeper_client::CheckWriter<'_>, Error<zookeeper_client::CheckWriteError>>;
    async fn commit(&self, writer: zookeeper_client::CheckWriter<'_>)
        -> Result<(), Error<zookeeper_client::CheckWriteError>>;
});

implements!(ZookeeperLocks: Clone + Debug + Default + AutoTraits);
methods!(ZookeeperLocks {
    fn new() -> ZookeeperLocks;
    fn under(path: &str) -> ZookeeperLocks;
    fn enter(&self, who: impl Into<Sequencer>, client: zookeeper_client::Client)
        -> impl Future<Output = Result<ZookeeperEntered, Error<zookeeper_client::CheckWriteError>>>;
    async fn enter(&self, who: impl Into<Sequencer> + Send, client: zookeeper_client::Client)
        -> Result<ZookeeperEntered, Error<zookeeper_client::CheckWriteError>>;
});
