//! The public API of `leasehold-aws` at 2d243c0d.

use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold_aws::{CA_BUNDLE, Client, Endpoint, Fault, Options, Service, Settings};
use leasehold_core::credentials::logins::Logins;
use leasehold_core::examine::Finding;
use leasehold_core::kit::hedge::Answer;
use leasehold_core::kit::http::Response;
use leasehold_core::kit::record::ServerClock;
use leasehold_core::kit::retry::Attempts;
use leasehold_core::tls::{Mode, Tls};
use leasehold_core::url::EngineUrl;
use leasehold_core::{Env, Error, Result};

use super::AutoTraits;

// leasehold_aws

functions!(leasehold_aws {
    fn access_key(login: &str, form: impl Display) -> Result<(String, String)>;
    fn excerpt(body: &[u8]) -> String;
    fn refuse(message: impl Into<String>) -> Error;
    fn variable(name: &str) -> Option<String>;
});

constant!(CA_BUNDLE: &str);

implements!(Client: Debug + Send + Sync + Unpin);
methods!(Client {
    fn new(settings: &Settings<'_>, env: Env) -> Result<Client>;
    fn with_logins(settings: &Settings<'_>, logins: &Logins, env: Env) -> Result<Client>;
    fn endpoint(&self) -> &Endpoint;
    fn findings(&self) -> Vec<Finding>;
    fn server_clock(&self) -> Option<ServerClock>;
    fn require_server_clock(&self) -> Result<()>;
    fn clock_finding(&self, before: u64, dependents: &str) -> Finding;
    fn send[T](&self, operation: &'static str, attempts: &Attempts, request: http::request::Builder, body: bytes::Bytes,
        decode: impl Fn(&Response) -> Result<T, Fault> + Sync) -> impl Future<Output = Result<T>>;
    async fn send[T: Send](&self, operation: &'static str, attempts: &Attempts, request: http::request::Builder,
        body: bytes::Bytes, decode: impl Fn(&Response) -> Result<T, Fault> + Sync + Send) -> Result<T>;
    fn hedged[T: Answer](&self, ttl: Duration, renewal: impl Future<Output = T>) -> impl Future<Output = T>;
    async fn hedged[T: Answer + Send](&self, ttl: Duration, renewal: impl Future<Output = T> + Send) -> T;
});

fields!(Endpoint { url: String, region: String });
implements!(Endpoint: Clone + Debug + AutoTraits);
methods!(Endpoint {
    fn of(settings: &Settings<'_>) -> Result<Endpoint>;
    fn is_aws(&self) -> bool;
    fn warn_of_differences(url: &mut EngineUrl, settings: &Settings<'_>);
    fn parse(text: &str) -> Result<String>;
});

variants!(Fault { Again(Error), Failed(Error) });
implements!(Fault: Debug + Send + Sync + Unpin);

fields!(Options {
    region: Option<String>, endpoint: Option<String>, tls: Tls, tls_mode: Option<Mode>, ca_bundle: Option<PathBuf>,
    profile: Option<String>, poll: Option<Duration>, timeout: Option<Duration>, takeover_margin: Option<Duration>
});
implements!(Options: Debug + AutoTraits);
methods!(Options {
    fn take(url: &mut EngineUrl, has_key: bool) -> Result<Options>;
});

fields!(Service { id: &'static str, title: &'static str, resource: &'static str });
implements!(Service: Clone + Copy + Debug + AutoTraits);

fields!(['a] Settings<'a> {
    service: Service, resource: &'a str, region: Option<&'a str>, endpoint: Option<&'a str>,
    login: Option<&'a (String, String)>, profile: Option<&'a str>, tls: &'a Tls, tls_mode: Option<Mode>,
    ca_bundle: Option<&'a Path>, timeout: Duration
});
implements!(['a] Settings<'a>: Clone + Copy + AutoTraits);
