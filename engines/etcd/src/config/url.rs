//! Parses an engine URL into a [`Config`].

use leasehold_core::Result;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::mark::Mark;
use leasehold_core::tls::{Mode, Options};
use leasehold_core::url::{EngineUrl, decode, parse_duration};

use super::address::Members;
use super::environment::Environment;
use super::{Config, EXAMPLE, refuse, split_login};

impl Config {
    /// Parses `etcd://[USER:PASSWORD@]HOST[:PORT],…`, or `etcds://…` for TLS, with the options `prefix`, `timeout`,
    /// `user`, `password`, `sslmode`, `ca`, `cert` and `key`.
    ///
    /// What the URL leaves out is taken from `ETCDCTL_ENDPOINTS`, `ETCDCTL_USER`, `ETCDCTL_PASSWORD`, `ETCDCTL_CACERT`,
    /// `ETCDCTL_CERT` and `ETCDCTL_KEY`, unless the URL names other members than `ETCDCTL_ENDPOINTS`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for a malformed URL, an unknown option, or options that contradict each other.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let whole = url.clone();
        let rest = url.behind_slashes(EXAMPLE)?.to_owned();
        let (login, hosts) = rest.rsplit_once('@').unwrap_or(("", &rest));
        let named = if matches!(hosts, "" | "/") { None } else { Some(Members::parse(hosts)?) };
        let (members, mut environment) = Environment::resolve(&mut url, named)?;
        let mut config = Self::new(members.addresses);
        let options = Options::take(&mut url)?;
        // If the URL names both the members and a client certificate, ignore the environment's login. etcd takes the
        // user from the certificate, and a login would replace that user.
        let has_certificate = options.files.identity.is_some();
        config.login = match take_login(&mut url, login, &mut environment)? {
            None if !has_certificate || environment.chose_members => environment.login(&mut url),
            login => login,
        };
        config.set_tls(&mut url, options, members.encrypted, &environment)?;
        if let Some(prefix) = url.take("prefix") {
            config.prefix = prefix;
        }
        if let Some(timeout) = url.take_any(&["timeout", "command-timeout", "dial-timeout"]) {
            config.timeout = parse_duration(&timeout)?;
            if config.timeout.is_zero() {
                return Err(refuse("`timeout` must be more than zero; write `timeout=2s`"));
            }
        }
        url.ignore(&["keepalive-time", "keepalive-timeout"]);
        config.warnings = url.finish()?;
        config.logins =
            Logins::of_url(whole, config.first_login(), |url| Ok(Self::from_url(url)?.first_login()));
        Ok(config)
    }

    /// Decides whether and how to use TLS. `by_members` is true for `https://` members, and false for `http://`.
    fn set_tls(
        &mut self,
        url: &mut EngineUrl,
        mut options: Options,
        by_members: Option<bool>,
        environment: &Environment,
    ) -> Result<()> {
        if url.take_either("insecure-skip-tls-verify", "true", "false")? == Some(true) {
            if options.mode == Some(Mode::Disable) {
                return Err(refuse(
                    "`insecure-skip-tls-verify` needs TLS, which another option turns off; remove one",
                ));
            }
            if options.mode.replace(Mode::NoVerify) != Some(Mode::NoVerify) {
                url.warn(Options::NO_VERIFY_WARNING, Options::NO_VERIFY_REMEDY);
            }
        }
        let by_environment = by_members.is_none() && options.mode.is_none() && environment.implies_tls();
        let by_scheme = url.scheme() == "etcds" || by_members == Some(true);
        let Some(mode) = options.without_negotiation(by_scheme || by_environment)? else {
            if by_members.is_none() && options.mode.is_none() {
                environment.check_plain_text(url)?;
            }
            return Ok(());
        };
        if by_members == Some(false) {
            return Err(refuse(
                "the URL asks for TLS, but a member begins with `http://`; write `https://`, or `etcd://` without TLS options",
            ));
        }
        self.also_system_cas = environment.complete_files(url, &mut options);
        (self.tls, self.tls_mode) = (Some(options.files), mode);
        Ok(())
    }
}

/// The login of the user that the URL names, if any. `login` is the text before the `@`.
fn take_login(
    url: &mut EngineUrl,
    login: &str,
    environment: &mut Environment,
) -> Result<Option<(String, String)>> {
    let (option_user, option_password) = (url.take_any(&["user", "username"]), url.take("password"));
    let (user, password) = if login.is_empty() {
        split_login(option_user.as_deref().unwrap_or_default())
    } else if option_user.is_some() {
        return Err(refuse("the engine URL names a user both before the hosts and in `user=`; remove one"));
    } else {
        let (user, password) = split_login(login);
        (decode(&user)?, password.as_deref().map(decode).transpose()?)
    };
    Ok(match (user.is_empty(), option_password.or(password)) {
        (true, None) => None,
        (true, Some(_)) => {
            return Err(refuse(
                "the engine URL has a password but no user; write `USER:PASSWORD@` before the hosts",
            )
            .with_mark(Mark::UrlLogin));
        }
        (false, Some(password)) => Some((user, password)),
        (false, None) if url.has_callback() => Some((user, String::new())),
        (false, None) => {
            let password = environment.password_of(&user).ok_or_else(|| {
                    refuse(
                        "the engine URL has a user but no password; write `USER:PASSWORD@`, or set `ETCDCTL_PASSWORD` \
                         and unset any `ETCDCTL_USER` or `ETCDCTL_ENDPOINTS` that differs from the URL",
                    )
                    .with_mark(Mark::UrlLogin)
                })?;
            Some((user, password))
        }
    })
}
