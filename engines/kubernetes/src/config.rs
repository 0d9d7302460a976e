//! The engine's settings, and how they are parsed from a URL.

use std::env;
use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold_core::examine::Finding;
use leasehold_core::kit::record::TakeoverMargin;
use leasehold_core::url::{EngineUrl, parse_duration};
use leasehold_core::{Error, ErrorKind, Result};

const RATE_DEFAULT: u32 = 20;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const TIMEOUT_MIN: Duration = Duration::from_millis(1);

/// The settings of a Kubernetes engine.
///
/// The engine finds its cluster in the first of these that is present: the option `kubeconfig` or `service_account`, the
/// variable `KUBECONFIG`, the pod's service account, and `~/.kube/config`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The namespace of the Leases; by default that of the pod or of the context.
    pub namespace: Option<String>,
    /// A kubeconfig file.
    pub kubeconfig: Option<PathBuf>,
    /// The kubeconfig's context, instead of its current one.
    pub context: Option<String>,
    /// A directory with a service account's `token`, `ca.crt` and `namespace`, for a pod that mounts them in another place.
    pub service_account: Option<PathBuf>,
    /// The limit on the average number of requests per second.
    pub rate: u32,
    /// How long a request and its retries may take before its outcome is unknown.
    pub timeout: Duration,
    /// When a client that does not wait may replace a crashed holder.
    pub takeover_margin: TakeoverMargin,
    /// If set, a call never waits beyond its timeout to find out whether a claim that looks dead has expired. This also applies
    /// to jobs and to the `leasehold` command.
    pub strict_timeout: bool,
    pub(crate) variables: Variables,
    pub(crate) warnings: Vec<Finding>,
}

/// The environment variables that are used to find the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Variables {
    pub(crate) kubeconfig: Option<String>,
    pub(crate) home: Option<String>,
    pub(crate) service_host: Option<String>,
    pub(crate) service_port: Option<String>,
}

impl Variables {
    fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        Self {
            kubeconfig: variable("KUBECONFIG"),
            home: crate::system::home(&variable),
            service_host: variable("KUBERNETES_SERVICE_HOST"),
            service_port: variable("KUBERNETES_SERVICE_PORT"),
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            namespace: None,
            kubeconfig: None,
            context: None,
            service_account: None,
            rate: RATE_DEFAULT,
            timeout: TIMEOUT_DEFAULT,
            takeover_margin: TakeoverMargin::default(),
            strict_timeout: false,
            variables: Variables::read(|name| env::var(name).ok().filter(|value| !value.is_empty())),
            warnings: Vec::new(),
        }
    }
}

impl Config {
    /// Parses `kubernetes://[NAMESPACE]`. It reads no file.
    ///
    /// The options are `kubeconfig`, `context`, `service_account`, `rate`, `timeout`, `takeover_margin` and `strict_timeout`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for an invalid URL or option.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let namespace = match url.raw() {
            "" => "",
            _ => url.behind_slashes("kubernetes://NAMESPACE")?.trim_end_matches('/'),
        };
        let config = Self {
            namespace: (!namespace.is_empty()).then(|| namespace.to_owned()),
            kubeconfig: url.take("kubeconfig").map(PathBuf::from),
            context: url.take("context"),
            service_account: url.take("service_account").map(PathBuf::from),
            rate: url.take("rate").map_or(RATE_DEFAULT, |rate| rate.parse().unwrap_or(0)),
            timeout: url.take("timeout").map_or(Ok(TIMEOUT_DEFAULT), |text| parse_duration(&text))?,
            takeover_margin: TakeoverMargin::take(&mut url)?,
            strict_timeout: url.take_either("strict_timeout", "true", "false")?.unwrap_or(false),
            variables: Variables::read(|name| url.variable(name)),
            warnings: url.finish()?,
        };
        config.check().map(|()| config)
    }

    pub(crate) fn check(&self) -> Result<()> {
        let refuse = |message: &str| Err(Error::new(ErrorKind::InvalidInput, "engine URL", message));
        if !self.namespace.as_deref().is_none_or(is_namespace) {
            return refuse(
                "expected `kubernetes://NAMESPACE`, with at most 63 lower-case letters, digits and `-`; the server and the \
                 login come from the pod's account or a kubeconfig",
            );
        }
        for (option, value) in [
            ("kubeconfig", self.kubeconfig.as_deref()),
            ("context", self.context.as_deref().map(Path::new)),
            ("service_account", self.service_account.as_deref()),
        ] {
            if value == Some(Path::new("")) {
                return refuse(&format!("`{option}` is empty; give it a value, or remove it"));
            }
        }
        if self.service_account.is_some() && (self.kubeconfig.is_some() || self.context.is_some()) {
            return refuse("`service_account` excludes `kubeconfig` and `context`; remove one of them");
        }
        if self.rate == 0 {
            return refuse("`rate` must be a positive whole number of requests a second, as in `rate=20`");
        }
        if self.timeout < TIMEOUT_MIN {
            return refuse("`timeout` is too short; write at least `timeout=1ms`");
        }
        Ok(())
    }
}

/// Whether the text is a DNS label (RFC 1123).
pub(crate) fn is_namespace(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) && text.trim_matches('-') == text
}
