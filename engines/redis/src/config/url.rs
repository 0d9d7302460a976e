//! Parses engine URLs, in leasehold's own forms and in those of other Redis clients.

use std::path::PathBuf;

use leasehold_core::Result;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::url::{EngineUrl, decode, host_and_port};

use super::options::{self, agreed};
use super::{Access, Address, Config, Target, refuse};

const PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

impl Config {
    /// Parses one of these URLs. `docs/engines/redis.md` and [the crate's page](crate#urls) list their options.
    ///
    /// - `redis://[[USER]:PASSWORD@]HOST[:PORT][/DB]`, or `rediss://…` for TLS
    /// - `redis+unix:PATH`
    /// - `redis+sentinel://HOST[:PORT],…/MASTER[/DB]`
    /// - `redis+cluster://HOST[:PORT],…`
    ///
    /// If the URL has no password and a server demands one, the engine uses the value that `REDISCLI_AUTH` has now.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for a malformed URL, an unknown option, or parts that
    /// contradict each other.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let whole = url.clone();
        let mut config = match url.scheme().split_once('+').map(|(_, kind)| kind) {
            Some("unix") => socket(&mut url)?,
            Some("sentinel") => sentinel(&mut url)?,
            Some("cluster") => cluster(&mut url)?,
            _ => server(&mut url)?,
        };
        if let Some(text) = url.take("wait_replicas") {
            let count =
                text.parse().map_err(|_| refuse(format!("`wait_replicas={text}` is not a number")))?;
            if count > 0 && matches!(config.target, Target::Cluster(_)) {
                return Err(refuse(
                    "a cluster takes only `wait_replicas=0`; without it, grants wait for all live replicas",
                ));
            }
            config.wait_replicas = Some(count);
        }
        config.warnings = url.finish()?;
        let access = &mut config.access;
        if matches!(config.target, Target::Sentinel { .. }) {
            let parse = |url| Ok(Self::from_url(url)?.access.sentinel_login());
            access.sentinel_logins =
                Logins::of_url(whole.clone(), access.sentinel_login(), parse).without_callback();
        }
        access.logins = Logins::of_url(whole, access.login(), |url| Ok(Self::from_url(url)?.access.login()));
        Ok(config)
    }

    /// Parses the nodes of `redlock://[[USER]:PASSWORD@]HOST[:PORT],HOST[:PORT],…[/DB]`, in order. The nodes' options are taken
    /// out of `url`; the quorum's options and the warnings stay in it.
    ///
    /// # Errors
    /// As [`from_url`](Self::from_url), but unknown options are left to the caller.
    pub fn nodes_from_url(url: &mut EngineUrl) -> Result<Vec<Self>> {
        let whole = url.clone();
        let parts = Parts::of(url, "redlock://a:6379,b:6379,c:6379", PORT)?;
        let mut common = parts.config(url, Target::Cluster(Vec::new()), &parts.path)?;
        let parse = |mut url| Ok(Self::nodes_from_url(&mut url)?.swap_remove(0).access.login());
        common.access.logins = Logins::of_url(whole, common.access.login(), parse);
        let nodes = parts.addresses.into_iter();
        Ok(nodes.map(|node| Self { target: Target::Server(node), ..common.clone() }).collect())
    }
}

fn server(url: &mut EngineUrl) -> Result<Config> {
    let example = format!("{}://localhost:6379", url.scheme());
    let parts = Parts::of(url, &example, PORT)?;
    // go-redis uses `redis://` for Sentinels and clusters too.
    if !url.take_all(options::MASTER).is_empty() {
        return Err(refuse(
            "a master's name needs Sentinels; write `redis+sentinel://HOST,HOST,HOST/MASTER`",
        ));
    }
    match &parts.addresses[..] {
        [address] if url.take_all(&["addr"]).is_empty() => {
            parts.config(url, Target::Server(address.clone()), &parts.path)
        }
        _ => Err(refuse(format!(
            "`{}://` takes one server; for several use `redis+cluster://`, `redis+sentinel://` or `redlock://`",
            url.scheme()
        ))),
    }
}

fn cluster(url: &mut EngineUrl) -> Result<Config> {
    let example = "redis+cluster://node1:6379,node2:6379";
    let parts = Parts::of(url, example, PORT)?;
    let seeds = [parts.addresses.clone(), more_addresses(url, example, PORT)?].concat();
    let config = parts.config(url, Target::Cluster(seeds), &parts.path)?;
    match config.access.db {
        0 => Ok(config),
        db => Err(refuse(format!("a cluster has only database 0, not {db}; write `{example}`"))),
    }
}

fn sentinel(url: &mut EngineUrl) -> Result<Config> {
    let example = "redis+sentinel://s1:26379,s2:26379,s3:26379/mymaster";
    let parts = Parts::of(url, example, SENTINEL_PORT)?;
    let sentinels = [parts.addresses.clone(), more_addresses(url, example, SENTINEL_PORT)?].concat();
    let named = url.take_all(options::MASTER).into_iter().map(|(_, name)| name).collect::<Vec<_>>();
    let is_db = |text: &str| text.chars().all(|c| c.is_ascii_digit());
    let (in_path, db) = match parts.path.split_once('#') {
        // Lettuce's `/DB#MASTER`.
        Some((db, master)) if is_db(db) => (master, db),
        _ if !named.is_empty() && is_db(&parts.path) => ("", &*parts.path),
        _ => parts.path.split_once('/').unwrap_or((&parts.path, "")),
    };
    let names = named.into_iter().chain([decode(in_path)?]).filter(|name| !name.is_empty());
    let master = agreed("masters", names)?
        .ok_or_else(|| refuse(format!("the URL names no master; write `{example}`")))?;
    let mut config = parts.config(url, Target::Sentinel { sentinels, master }, db)?;
    config.access.sentinel = options::sentinel_login(url, &config.access)?;
    Ok(config)
}

/// `redis+unix:PATH`, or `redis+unix://LOGIN@PATH` as in redis-py, go-redis and Lettuce.
fn socket(url: &mut EngineUrl) -> Result<Config> {
    // Two slashes must be followed by a third or by `LOGIN@`. Anything else would be a host, which a socket URL cannot
    // have.
    let (login, path) = match url.raw().strip_prefix("//").filter(|rest| !rest.starts_with('/')) {
        Some(rest) => rest.split_once('@').unwrap_or_default(),
        None => ("", url.raw()),
    };
    let path = PathBuf::from(decode(path)?);
    if !path.has_root() {
        return Err(refuse(
            "expected the absolute path of a socket, as in `redis+unix:/run/redis/redis.sock`",
        ));
    }
    let mut config = Config { access: access(login)?, ..Config::new(Target::Socket(path)) };
    options::take(url, &mut config, "", false)?;
    if config.access.tls.is_some() {
        return Err(refuse("a Unix socket does not use TLS; remove the TLS options"));
    }
    Ok(config)
}

/// The parts of `//[LOGIN@]HOST[:PORT],…[/PATH][#insecure]`.
struct Parts {
    access: Access,
    addresses: Vec<Address>,
    /// The path, still percent-encoded, without trailing slashes.
    path: String,
    /// Whether redis-rs's `#insecure` follows.
    insecure: bool,
}

impl Parts {
    fn of(url: &EngineUrl, example: &str, port: u16) -> Result<Self> {
        let (login, mut hosts, mut path) = url.login_hosts_path(example)?;
        let last = if path.is_empty() { &mut hosts } else { &mut path };
        let insecure = last.strip_suffix(options::INSECURE).map(|rest| *last = rest).is_some();
        Ok(Self {
            access: access(login.unwrap_or_default())?,
            addresses: hosts.split(',').map(|host| address(host, example, port)).collect::<Result<_>>()?,
            path: path.trim_end_matches('/').to_owned(),
            insecure,
        })
    }

    /// Adds the options that every URL may have. `db` is the database in the path, or empty.
    fn config(&self, url: &mut EngineUrl, target: Target, db: &str) -> Result<Config> {
        let mut config = Config { access: self.access.clone(), ..Config::new(target) };
        options::take(url, &mut config, db, self.insecure)?;
        Ok(config)
    }
}

/// Parses what precedes the `@`.
fn access(login: &str) -> Result<Access> {
    let (user, password) =
        login.split_once(':').map_or((login, None), |(user, password)| (user, Some(password)));
    Ok(Access {
        user: Some(decode(user)?).filter(|user| !user.is_empty()),
        password: password.map(decode).transpose()?,
        user_may_be_password: !user.is_empty() && password.is_none(),
        ..Access::default()
    })
}

fn address(text: &str, example: &str, port: u16) -> Result<Address> {
    // StackExchange.Redis lists options, including the password, after the hosts. They are refused here, because later
    // errors quote the host and would reveal the password.
    if text.contains('=') {
        return Err(refuse(format!(
            "options do not belong in the list of hosts; write `{example}?OPTION=VALUE&…`"
        )));
    }
    // Treats `:6379` as an empty address, so that the error reports the missing host.
    let text = if text.starts_with(':') && !text.starts_with("::") { "" } else { text };
    host_and_port(text, port, example).map(|(host, port)| Address { host, port })
}

/// go-redis's `addr=HOST:PORT`, once for each further host.
fn more_addresses(url: &mut EngineUrl, example: &str, port: u16) -> Result<Vec<Address>> {
    url.take_all(&["addr"]).iter().map(|(_, host)| address(host, example, port)).collect()
}
