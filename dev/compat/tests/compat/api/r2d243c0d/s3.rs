//! The public API of `leasehold-s3` at 2d243c0d.

use std::fmt::Debug;
use std::time::Duration;

use leasehold_core::tls::{Mode, Tls};
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Result};
use leasehold_s3::{Addressing, Config, S3};

use super::AutoTraits;

// leasehold_s3

functions!(leasehold_s3 {
    fn info() -> &'static EngineInfo;
});

variants!(Addressing { Path, Virtual });
implements!(Addressing: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

fields!(Config {
    bucket: String, prefix: String, region: Option<String>, endpoint: Option<String>, addressing: Option<Addressing>,
    login: Option<(String, String)>, profile: Option<String>, poll: Duration, timeout: Duration,
    takeover_margin: Option<Duration>, tls: Tls, tls_mode: Option<Mode>; ..
});
implements!(Config: Clone + Debug + AutoTraits);
methods!(Config {
    fn new(bucket: impl Into<String>, prefix: impl Into<String>) -> Config;
    fn from_url(url: EngineUrl) -> Result<Config>;
});

implements!(S3: Debug + Engine + Send + Sync + Unpin);
methods!(S3 {
    async fn open(config: Config, env: Env) -> Result<S3>;
});
