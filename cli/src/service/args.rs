//! The arguments of `serve` and `token`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum, ValueHint};
use leasehold::Pattern;
use leasehold::url::parse_duration;

const ACCESS: &str = "Access";
const LIMITS: &str = "Limits of this replica";

/// Serve locks over HTTP, for programs in any language
///
/// If you name no engine, the service keeps the locks in its own SQLite file, usually ~/.local/state/leasehold/service.db.
/// Several replicas of the service can share one engine. The dashboard is at `/`, and `/openapi.json` describes the HTTP
/// API. Other `leasehold` commands use the service with `--engine leasehold://HOST`.
///
/// The running service logs its warnings on stderr, even with --quiet. They include each lock that an administrator
/// unlocks.
#[derive(Debug, Args)]
#[command(after_long_help = include_str!("../help/serve.txt"))]
pub(crate) struct ServeArgs {
    /// Listen at this address; :PORT is all interfaces, and port 0 picks a free port
    ///
    /// An address other than loopback needs --tokens, and either --tls-cert or --behind-proxy.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7421", value_parser = parse_listen)]
    pub(super) listen: SocketAddr,

    /// Use this pattern, such as 'jobs/*', as the metrics' `group` label for the locks that it matches; repeatable
    /// [default: the patterns from the configuration file; if no pattern matches, the label is `other`]
    #[arg(long = "metrics-group", value_name = "PATTERN", value_parser = Pattern::new)]
    pub(super) groups: Vec<Pattern>,

    /// Require callers to send one of the bearer tokens in this file, which `leasehold token create` writes [default: every
    /// caller has all rights]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = ACCESS)]
    pub(super) tokens: Option<PathBuf>,

    /// Serve HTTPS with this PEM certificate chain
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, requires = "tls_key", help_heading = ACCESS)]
    pub(super) tls_cert: Option<PathBuf>,

    /// The PEM private key for the certificate of --tls-cert
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, requires = "tls_cert", help_heading = ACCESS)]
    pub(super) tls_key: Option<PathBuf>,

    /// Declare that a proxy in front of the service provides TLS
    #[arg(long, help_heading = ACCESS)]
    pub(super) behind_proxy: bool,

    /// The longest TTL, minimum hold (`run --at-least`) or reservation that a caller may request
    #[arg(long, value_name = "TIME", default_value = "31d", value_parser = parse_max_ttl)]
    #[arg(allow_hyphen_values = true, help_heading = LIMITS)]
    pub(super) max_ttl: Duration,

    /// The most requests that one principal (the name on a bearer token) may have open, not counting renewals and releases
    #[arg(long, value_name = "N", default_value = "4096", value_parser = parse_count)]
    #[arg(allow_hyphen_values = true, help_heading = LIMITS)]
    pub(super) max_polls: usize,

    /// The most locks that one principal (the name on a bearer token) may hold or wait for
    #[arg(long, value_name = "N", default_value = "100000", value_parser = parse_count)]
    #[arg(allow_hyphen_values = true, help_heading = LIMITS)]
    pub(super) max_claims: usize,

    /// The most connections that may be open; a quarter of them is kept for renewals and releases
    #[arg(long, value_name = "N", default_value = "16384", value_parser = parse_count)]
    #[arg(allow_hyphen_values = true, help_heading = LIMITS)]
    pub(super) max_connections: usize,
}

/// Create, revoke and list the bearer tokens of the lock service
///
/// The bearer tokens are kept in the file that you name with --tokens. A running service reloads that file when it changes.
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    #[command(subcommand)]
    pub(super) action: Action,
}

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    Create(CreateArgs),
    Revoke(RevokeArgs),
    List(ListArgs),
}

#[derive(Debug, Args)]
pub(super) struct TokenFile {
    /// The file of bearer tokens, as given to `leasehold serve`
    #[arg(long = "tokens", value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(super) path: PathBuf,
}

/// Create a bearer token, and print its secret
///
/// Adds the bearer token to the file that --tokens names, and creates that file if it is missing. The secret, which the
/// client sends to the service, is the only output on stdout. It cannot be shown again, because the file stores only its
/// hash.
#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    /// Name of the program or person that uses the bearer token; this name is called the principal
    pub(super) name: String,

    #[command(flatten)]
    pub(super) file: TokenFile,

    /// Allow only lock names that start with this prefix; repeatable [default: all names]
    #[arg(long = "prefix", value_name = "PREFIX")]
    pub(super) prefixes: Vec<String>,

    /// What the bearer token allows, separated by commas
    #[arg(long, value_name = "RIGHTS", value_delimiter = ',', default_value = "read,lock")]
    pub(super) rights: Vec<Right>,

    /// The longest TTL, minimum hold (`run --at-least`) or reservation that this bearer token allows [default: the service's --max-ttl]
    #[arg(long, value_name = "TIME", value_parser = parse_max_ttl, allow_hyphen_values = true)]
    pub(super) max_ttl: Option<Duration>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Right {
    /// List locks, check fencing tokens, follow leaders, and read metrics
    Read,
    /// Acquire locks, and renew and release one's own
    Lock,
    /// Unlock the locks of others; includes `read`
    Admin,
}

/// Revoke one bearer token, or all that have the same name
///
/// Locks that were acquired with a revoked bearer token stay taken until their TTL expires.
#[derive(Debug, Args)]
pub(super) struct RevokeArgs {
    /// The id of one bearer token from `leasehold token list`, or a name, to revoke all bearer tokens with that name
    pub(super) name_or_id: String,

    #[command(flatten)]
    pub(super) file: TokenFile,
}

/// List the bearer tokens, without their secrets
#[derive(Debug, Args)]
pub(super) struct ListArgs {
    #[command(flatten)]
    pub(super) file: TokenFile,

    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

fn parse_listen(text: &str) -> Result<SocketAddr, &'static str> {
    crate::address::parse(text)
        .ok_or("expected an IP address and a port, such as 127.0.0.1:7421, or :7421 for all interfaces")
}

fn parse_max_ttl(text: &str) -> Result<Duration, String> {
    let ttl = parse_duration(text).map_err(|error| error.to_string())?;
    if ttl < Duration::from_millis(1) {
        return Err("this allows no lock; use a time such as `1h`".into());
    }
    Ok(ttl)
}

fn parse_count(text: &str) -> Result<usize, &'static str> {
    let count = text.parse().ok().filter(|count| (1..=100_000_000).contains(count));
    count.ok_or("expected a number from 1 to 100000000")
}
