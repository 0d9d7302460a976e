//! The engine's settings, and how a URL gives them.

mod arn;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_aws::{CA_BUNDLE, Endpoint, Options, Service, Settings, access_key, refuse, variable};
use leasehold_core::Result;
use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::examine::Finding;
use leasehold_core::kit::record::TakeoverMargin;
use leasehold_core::tls::{Mode, Tls};
use leasehold_core::url::{EngineUrl, decode, parse_duration};

use arn::Arn;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(3);
const POLL_DEFAULT: Duration = Duration::from_millis(200);
/// The shortest value of `forget`. A lock that has not been written for this long cannot be held: the longest TTL is one
/// day, and the second day allows for the difference between clocks.
const FORGET_MIN: Duration = Duration::from_secs(2 * 24 * 3600);
const SERVICE: Service = Service { id: "dynamodb", title: "DynamoDB", resource: "table" };

/// The settings of a DynamoDB engine.
#[derive(Clone)]
#[non_exhaustive]
pub struct Config {
    /// The table's name.
    pub table: String,
    /// The region, as in `eu-central-1`; by default that of `AWS_REGION`, `AWS_DEFAULT_REGION` or the profile.
    pub region: Option<String>,
    /// Where to send requests; by default to `AWS_ENDPOINT_URL_DYNAMODB`, `AWS_ENDPOINT_URL`, the profile's endpoint, or AWS itself.
    pub endpoint: Option<String>,
    /// An access key and its secret; by default the credentials of the environment, the profile, the container or the instance.
    pub login: Option<(String, String)>,
    /// The profile in `~/.aws`, instead of that of `AWS_PROFILE`.
    pub profile: Option<String>,
    /// How often a waiter polls.
    pub poll: Duration,
    /// How long a request and its retries may take before its outcome is unknown.
    pub timeout: Duration,
    /// How long after its last use DynamoDB may delete a lock's item; by default never.
    pub forget: Option<Duration>,
    /// The layout of the items.
    pub layout: Layout,
    /// When a client that does not wait may replace a crashed holder.
    pub takeover_margin: TakeoverMargin,
    /// If set, no call waits beyond its timeout to confirm that a claim is dead. Otherwise jobs and the `leasehold` command
    /// may do so.
    pub strict_timeout: bool,
    /// The certificate files for an `https` endpoint. Without a CA, those of the system and of `AWS_CA_BUNDLE` are trusted.
    pub tls: Tls,
    /// The TLS verification mode for an `https` endpoint. By default, the certificate and the host name are verified.
    pub tls_mode: Option<Mode>,
    pub(crate) ca_bundle: Option<PathBuf>,
    arn: Option<Arn>,
    /// Supplies the current access key, which may have changed since `login` was read.
    pub(crate) logins: Logins,
    pub(crate) warnings: Vec<Finding>,
}

/// The layout of a table's items.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Layout {
    /// leasehold's own layout.
    #[default]
    Own,
    /// The layout of AWS's lock client and python-dynamodb-lock, whose locks and leasehold's then exclude each other.
    Aws,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("table", &self.table)
            .field("region", &self.region)
            .field("endpoint", &self.endpoint)
            .finish_non_exhaustive()
    }
}

impl Config {
    /// The default settings for the table of this name.
    pub fn new(table: impl Into<String>) -> Self {
        Self {
            table: table.into(),
            region: None,
            endpoint: None,
            login: None,
            profile: None,
            poll: POLL_DEFAULT,
            timeout: TIMEOUT_DEFAULT,
            forget: None,
            layout: Layout::Own,
            takeover_margin: TakeoverMargin::default(),
            strict_timeout: false,
            tls: Tls::default(),
            tls_mode: None,
            ca_bundle: variable(CA_BUNDLE).map(PathBuf::from),
            arn: None,
            logins: Logins::default(),
            warnings: Vec::new(),
        }
    }

    /// Parses `dynamodb://[KEY:SECRET@]TABLE`, where the table is a name or an ARN.
    ///
    /// The options are `region`, `endpoint`, `profile`, `poll`, `timeout`, `forget`, `layout`, `takeover_margin`, `strict_timeout`,
    /// `sslmode`, `ca`, `cert` and `key`.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for an invalid URL or option.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let mut config = Self::of_table(&url)?;
        config.logins = Logins::of_url(url.clone(), config.key(), |url| Ok(Self::of_table(&url)?.key()));
        let options = Options::take(&mut url, config.login.is_some())?;
        if let Some(region) = options.region
            && *config.region.get_or_insert_with(|| region.clone()) != region
        {
            return Err(refuse("`region` differs from the region in the table's ARN; remove the option"));
        }
        (config.endpoint, config.profile) = (options.endpoint, options.profile);
        (config.tls, config.tls_mode, config.ca_bundle) = (options.tls, options.tls_mode, options.ca_bundle);
        config.poll = options.poll.unwrap_or(config.poll);
        config.timeout = options.timeout.unwrap_or(config.timeout);
        config.takeover_margin = options.takeover_margin;
        config.strict_timeout = url.take_either("strict_timeout", "true", "false")?.unwrap_or(false);
        if let Some(forget) = url.take("forget") {
            let span = parse_duration(&forget)?;
            if span < FORGET_MIN {
                return Err(refuse(format!(
                    "`forget={forget}` could delete a lock that is held; write at least `forget=48h`"
                )));
            }
            config.forget = Some(span);
        }
        config.layout = match url.take("layout").as_deref() {
            None => Layout::Own,
            Some("aws") if config.forget.is_some() => {
                return Err(refuse("with `layout=aws` items are never deleted; remove `forget`"));
            }
            Some("aws") => Layout::Aws,
            Some(other) => {
                return Err(refuse(format!(
                    "`layout={other}` is unknown; write `layout=aws` for the items of AWS's lock client, or leave it out"
                )));
            }
        };
        Endpoint::warn_of_differences(&mut url, &config.aws());
        config.warnings = url.finish()?;
        Ok(config)
    }

    fn key(&self) -> Login {
        self.login.clone().map(Login::from).unwrap_or_default()
    }

    /// The settings of the AWS client.
    pub(crate) fn aws(&self) -> Settings<'_> {
        Settings {
            service: SERVICE,
            resource: &self.table,
            is_unique: self.arn.is_some(),
            region: self.region.as_deref(),
            endpoint: self.endpoint.as_deref(),
            login: self.login.as_ref(),
            profile: self.profile.as_deref(),
            tls: &self.tls,
            tls_mode: self.tls_mode,
            ca_bundle: self.ca_bundle.as_deref(),
            timeout: self.timeout,
        }
    }

    /// The `TableName` to send in requests. On AWS it is the ARN, if the URL gave one, so that credentials of another
    /// account cannot reach a different table of the same name. Compatible servers may accept only a name.
    pub(crate) fn table_name(&self, endpoint: &Endpoint) -> String {
        self.arn().filter(|_| endpoint.is_aws()).unwrap_or_else(|| self.table.clone())
    }

    /// Checks that the settings themselves choose one replica of an eventually consistent global table. A region from the
    /// environment is usually the host's own, so one URL would give each region its own locks.
    pub(crate) fn require_region(&self, endpoint: &Endpoint) -> Result<()> {
        // Each of AWS's endpoints serves one region.
        if self.region.is_some() || self.endpoint.is_some() && endpoint.is_aws() {
            return Ok(());
        }
        Err(refuse(format!(
            "`{}` is a global table with eventual consistency, and the engine URL names no region, so clients in two regions \
             could hold a lock at the same time; give every client the same region in its URL, as in `region={}`",
            self.table, endpoint.region
        )))
    }

    /// The table's ARN, if the URL gave one.
    pub(crate) fn arn(&self) -> Option<String> {
        self.arn.as_ref().map(|arn| arn.of(&self.table))
    }

    /// The default settings for `//[KEY:SECRET@]TABLE`, where the table is a name or an ARN.
    fn of_table(url: &EngineUrl) -> Result<Self> {
        let rest = match url.raw() {
            // A bare ARN, whose `arn:` was parsed as the scheme.
            raw if raw.starts_with("aws") && raw.contains(':') => &format!("arn:{raw}"),
            raw if raw.starts_with("arn:") => raw,
            _ => url.behind_slashes("dynamodb://TABLE?region=REGION")?,
        };
        let (login, table) =
            rest.rsplit_once('@').map_or((None, rest), |(login, table)| (Some(login), table));
        let table = decode(table.trim_end_matches('/'))?;
        let mut config = if table.starts_with("arn:") {
            let (arn, table) = Arn::parse(&table)?;
            Self { region: Some(arn.region.clone()), arn: Some(arn), ..Self::new(table) }
        } else {
            Self::new(table)
        };
        let fits = |b: u8| b.is_ascii_alphanumeric() || b"_.-".contains(&b);
        if !(3..=255).contains(&config.table.len()) || !config.table.bytes().all(fits) {
            return Err(refuse(
                "expected `dynamodb://TABLE?region=REGION`, where the table is an ARN or a name of 3 to 255 letters, digits, `_`, \
                 `.` or `-`; name a server with `?endpoint=http://HOST:PORT`",
            ));
        }
        config.login = login.map(|login| access_key(login, "`dynamodb://KEY:SECRET@TABLE`")).transpose()?;
        Ok(config)
    }
}

#[cfg(test)]
mod tests;
