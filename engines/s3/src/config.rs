//! The engine's settings, and how a URL gives them.

use std::fmt;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use hyper::Uri;
use hyper::http::HeaderValue;
use leasehold_aws::{CA_BUNDLE, Endpoint, Options, Service, Settings, access_key, refuse, variable};
use leasehold_core::Result;
use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::examine::Finding;
use leasehold_core::kit::record::TakeoverMargin;
use leasehold_core::tls::{Mode, Tls};
use leasehold_core::url::{EngineUrl, decode};

/// The longest TTL.
pub(crate) const TTL_MAX: Duration = Duration::from_secs(24 * 3600);
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(3);
const POLL_DEFAULT: Duration = Duration::from_millis(500);
/// The longest prefix. It leaves room for a folder and the longest key within S3's limit of 1,024 bytes.
const PREFIX_BYTES_MAX: usize = 700;
const SERVICE: Service = Service { id: "s3", title: "S3", resource: "bucket" };
const FORM: &str = "s3://BUCKET/PREFIX?region=REGION";

/// The settings of an S3 engine.
#[derive(Clone)]
#[non_exhaustive]
pub struct Config {
    /// The bucket's name.
    pub bucket: String,
    /// The key prefix of the engine's objects, without a `/` at either end. It may be empty.
    pub prefix: String,
    /// The bucket's region, as in `eu-central-1`; by default that of `AWS_REGION`, `AWS_DEFAULT_REGION` or the profile.
    pub region: Option<String>,
    /// Where to send requests; by default to `AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL`, the profile's endpoint, or AWS itself.
    pub endpoint: Option<String>,
    /// How requests name the bucket. The default is the profile's, or else the host name on AWS and the path elsewhere.
    pub addressing: Option<Addressing>,
    /// An access key and its secret; by default the credentials of the environment, the profile, the container or the instance.
    pub login: Option<(String, String)>,
    /// The profile in `~/.aws`, instead of that of `AWS_PROFILE`.
    pub profile: Option<String>,
    /// How often a waiter polls.
    pub poll: Duration,
    /// How long a request and its retries may take before its outcome is unknown.
    pub timeout: Duration,
    /// When a client that does not wait may replace a crashed holder.
    pub takeover_margin: TakeoverMargin,
    /// If set, no call waits beyond its timeout to confirm that a claim is dead. Otherwise jobs and the `leasehold` command
    /// may do so.
    pub strict_timeout: bool,
    /// The certificate files for an `https` endpoint. Without a CA, those of the system and of `AWS_CA_BUNDLE` are trusted.
    pub tls: Tls,
    /// The TLS verification mode for an `https` endpoint. By default, the certificate and the host name are verified.
    pub tls_mode: Option<Mode>,
    ca_bundle: Option<PathBuf>,
    /// Additional headers to send with every write.
    pub(crate) write_headers: Vec<(&'static str, HeaderValue)>,
    /// Supplies the current access key, which may have changed since `login` was read.
    pub(crate) logins: Logins,
    pub(crate) warnings: Vec<Finding>,
}

/// How a request names the bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Addressing {
    /// `https://HOST/BUCKET/KEY`.
    Path,
    /// `https://BUCKET.HOST/KEY`.
    Virtual,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("bucket", &self.bucket)
            .field("prefix", &self.prefix)
            .field("region", &self.region)
            .field("endpoint", &self.endpoint)
            .finish_non_exhaustive()
    }
}

impl Config {
    /// The default settings for this bucket and prefix.
    pub fn new(bucket: impl Into<String>, prefix: impl Into<String>) -> Self {
        Self {
            bucket: bucket.into(),
            prefix: prefix.into(),
            region: None,
            endpoint: None,
            addressing: None,
            login: None,
            profile: None,
            poll: POLL_DEFAULT,
            timeout: TIMEOUT_DEFAULT,
            takeover_margin: TakeoverMargin::default(),
            strict_timeout: false,
            tls: Tls::default(),
            tls_mode: None,
            ca_bundle: variable(CA_BUNDLE).map(PathBuf::from),
            write_headers: Vec::new(),
            logins: Logins::default(),
            warnings: Vec::new(),
        }
    }

    /// Parses `s3://[KEY:SECRET@]BUCKET[/PREFIX]`.
    ///
    /// The options are `region`, `endpoint`, `addressing_style`, `profile`, `poll`, `timeout`, `takeover_margin`, `strict_timeout`,
    /// `sse`, `sse_kms_key_id`, `acl`, `sslmode`, `ca`, `cert` and `key`.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for an invalid URL or option.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let mut config = Self::of_path(&url)?;
        config.logins = Logins::of_url(url.clone(), config.key(), |url| Ok(Self::of_path(&url)?.key()));
        let options = Options::take(&mut url, config.login.is_some())?;
        (config.region, config.endpoint, config.profile) =
            (options.region, options.endpoint, options.profile);
        (config.tls, config.tls_mode, config.ca_bundle) = (options.tls, options.tls_mode, options.ca_bundle);
        config.poll = options.poll.unwrap_or(config.poll);
        config.timeout = options.timeout.unwrap_or(config.timeout);
        config.takeover_margin = options.takeover_margin;
        config.strict_timeout = url.take_either("strict_timeout", "true", "false")?.unwrap_or(false);
        config.write_headers = write_headers(&mut url)?;
        let is_path = url.take_either("addressing_style", "path", "virtual")?;
        config.addressing =
            is_path.map(|is_path| if is_path { Addressing::Path } else { Addressing::Virtual });
        // Do not warn of a different region in the environment. A bucket exists in only one region, so that cannot lead a
        // client to other locks.
        Endpoint::warn_of_differences(&mut url, &Settings { region: None, ..config.aws() });
        url.warn_of_hash_in_path();
        config.warnings = url.finish()?;
        Ok(config)
    }

    /// The default settings for `//[KEY:SECRET@]BUCKET[/PREFIX]`.
    fn of_path(url: &EngineUrl) -> Result<Self> {
        let rest = url.behind_slashes(FORM)?;
        // AWS's secrets can contain `/`.
        let (login, path) = rest.rsplit_once('@').map_or((None, rest), |(login, path)| (Some(login), path));
        let form = "`s3://KEY:SECRET@BUCKET/PREFIX`; in a prefix, write `@` as `%40`";
        let login = login.map(|login| access_key(login, form)).transpose()?;
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let config = Self { login, ..Self::new(decode(bucket)?, decode(prefix)?.trim_end_matches('/')) };
        config.check_path()?;
        Ok(config)
    }

    /// Validates the bucket and the prefix. The errors quote neither, because a mistyped URL can put a secret in them.
    fn check_path(&self) -> Result<()> {
        let fits = |b: u8| b.is_ascii_alphanumeric() || b"_.-".contains(&b);
        if !(3..=255).contains(&self.bucket.len()) || !self.bucket.bytes().all(fits) {
            return Err(refuse(format!(
                "expected `{FORM}`, where the bucket is a name of 3 to 255 letters, digits, `_`, `.` or `-`; name a server with \
                 `?endpoint=http://HOST:PORT`"
            )));
        }
        if self.bucket.ends_with("--x-s3") {
            return Err(refuse(
                "directory buckets (S3 Express) are not supported; use a general purpose bucket",
            ));
        }
        // Refuse such parts of a path, because some stores normalize them and others do not.
        let is_odd = |part: &str| matches!(part, "" | "." | "..") || part.contains(char::is_control);
        if !self.prefix.is_empty() && self.prefix.split('/').any(is_odd) {
            return Err(refuse(
                "the prefix has an empty part, a `.`, a `..` or a control character; write one such as `s3://BUCKET/team/app`",
            ));
        }
        if self.prefix.len() > PREFIX_BYTES_MAX {
            return Err(refuse(format!("the prefix is longer than {PREFIX_BYTES_MAX} bytes; shorten it")));
        }
        Ok(())
    }

    fn key(&self) -> Login {
        self.login.clone().map(Login::from).unwrap_or_default()
    }

    /// The settings of the AWS client, with the service's endpoint.
    pub(crate) fn aws(&self) -> Settings<'_> {
        Settings {
            service: SERVICE,
            resource: &self.bucket,
            is_unique: true,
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

    /// The endpoint that serves the bucket, and the bucket's URL, which ends with `/`.
    pub(crate) fn locate(&self) -> Result<(Endpoint, String)> {
        self.check_path()?;
        let (mut endpoint, bucket) = (Endpoint::of(&self.aws())?, &self.bucket);
        let uri = endpoint.url.parse::<Uri>().unwrap_or_default();
        let host = uri.host().unwrap_or_default().to_ascii_lowercase();
        if endpoint.is_amazon_s3() && host.starts_with(&format!("{bucket}.s3")) {
            return Err(refuse(format!(
                "the endpoint names the bucket too; remove `{bucket}.` from its host"
            )));
        }
        // By default, only a bucket name that is a single DNS label goes into the host name, because AWS's certificates do
        // not cover a name with dots.
        let is_label = bucket.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
        let is_address = host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok();
        let prefers_host = match self.aws().profile_setting("s3.addressing_style").as_deref() {
            Some("path") => false,
            // Follow the profile only if the URL has no access key, because such a URL may be for a different server than
            // the profile.
            Some("virtual") if self.login.is_none() => !is_address,
            _ => endpoint.is_amazon_s3(),
        };
        let default = if prefers_host && is_label { Addressing::Virtual } else { Addressing::Path };
        let url = match self.addressing.unwrap_or(default) {
            Addressing::Path => format!("{}{bucket}/", endpoint.url),
            Addressing::Virtual if is_address => {
                return Err(refuse(
                    "`addressing_style=virtual` needs an endpoint with a host name; remove the option",
                ));
            }
            Addressing::Virtual => {
                endpoint.url = endpoint.url.replacen("://", &format!("://{bucket}."), 1);
                endpoint.url.clone()
            }
        };
        Ok((endpoint, url))
    }
}

/// Takes the options for the headers that a bucket's policy may demand.
fn write_headers(url: &mut EngineUrl) -> Result<Vec<(&'static str, HeaderValue)>> {
    let (sse, key, acl) = (url.take("sse"), url.take("sse_kms_key_id"), url.take("acl"));
    match (sse.as_deref(), &key) {
        (Some("aws:kms" | "aws:kms:dsse"), _) | (None | Some("AES256"), None) => {}
        (None | Some("AES256"), Some(_)) => return Err(refuse("`sse_kms_key_id` needs `sse=aws:kms`")),
        _ => return Err(refuse("`sse` must be `AES256`, `aws:kms` or `aws:kms:dsse`")),
    }
    if !matches!(acl.as_deref(), None | Some("private" | "bucket-owner-full-control")) {
        return Err(refuse("`acl` must be `private` or `bucket-owner-full-control`"));
    }
    if key.as_ref().is_some_and(|key| key.is_empty() || !key.bytes().all(|b| b.is_ascii_graphic())) {
        return Err(refuse("`sse_kms_key_id` must be the id, alias or ARN of a KMS key"));
    }
    let headers = [
        ("x-amz-server-side-encryption", sse),
        ("x-amz-server-side-encryption-aws-kms-key-id", key),
        ("x-amz-acl", acl),
    ];
    Ok(headers.into_iter().filter_map(|(name, value)| Some((name, value?.try_into().ok()?))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_aws_has_the_bucket_in_the_host_name() {
        let locate = |url: &str| Config::from_url(EngineUrl::parse(url).unwrap()).unwrap().locate();
        for (url, expected) in [
            ("s3://locks/a?region=eu-west-1", "https://locks.s3.eu-west-1.amazonaws.com/"),
            ("s3://my.locks?region=eu-west-1", "https://s3.eu-west-1.amazonaws.com/my.locks/"),
            (
                "s3://locks?region=cn-north-1&addressing_style=path",
                "https://s3.cn-north-1.amazonaws.com.cn/locks/",
            ),
            ("s3://locks?endpoint=http://minio:9000", "http://minio:9000/locks/"),
            (
                "s3://locks?endpoint=http://minio-1.eu-west-1.elb.amazonaws.com",
                "http://minio-1.eu-west-1.elb.amazonaws.com/locks/",
            ),
            (
                "s3://locks?endpoint=https://store.example&addressing_style=virtual",
                "https://locks.store.example/",
            ),
        ] {
            let (endpoint, bucket) = locate(url).unwrap();
            assert!(
                bucket == expected && bucket.starts_with(&endpoint.url),
                "{url}: {bucket} at {endpoint:?}"
            );
        }
        let twice = locate("s3://locks?endpoint=https://locks.s3.eu-west-1.amazonaws.com").unwrap_err();
        assert!(twice.to_string().contains("remove `locks.`"), "{twice}");
    }
}
