//! Reads the environment variables of `etcdctl`. They fill in what the URL leaves out, unless they are meant for
//! another cluster.

use std::fs::File;
use std::path::PathBuf;

use leasehold_core::Result;
use leasehold_core::tls::Options;
use leasehold_core::url::EngineUrl;

use super::address::Members;
use super::{EXAMPLE, refuse, split_login};

/// The variables that apply to the URL's cluster. It has no `Debug`, because it holds a password.
#[derive(Default)]
pub(super) struct Environment {
    /// True if the members come from `ETCDCTL_ENDPOINTS`. False if the URL names them, in which case the environment's
    /// login and TLS settings may be meant for a different cluster.
    pub(super) chose_members: bool,
    /// Whether the password comes from here. The TLS settings beside it then apply as they do in `etcdctl`.
    gave_password: bool,
    user: Option<String>,
    password: Option<String>,
    ca: Option<String>,
    cert: Option<String>,
    key: Option<String>,
    /// Whether `ETCDCTL_ENDPOINTS` begins with `https://`, if it has a scheme.
    encrypted: Option<bool>,
    /// Whether `ETCDCTL_INSECURE_TRANSPORT` is false.
    secure_transport: bool,
}

impl Environment {
    /// Returns the cluster's members and the `ETCDCTL_` settings. The members come from the URL (`named`), or else from
    /// `ETCDCTL_ENDPOINTS`. If the URL names members and that variable is invalid or lists none of them, the settings
    /// are ignored with a warning, because they may be meant for another cluster.
    pub(super) fn resolve(url: &mut EngineUrl, named: Option<Members>) -> Result<(Members, Self)> {
        let endpoints = url.variable("ETCDCTL_ENDPOINTS").map(|list| Members::parse(&list));
        match (named, endpoints) {
            (None, None) => Err(refuse(format!(
                "the engine URL names no host; write `{EXAMPLE}`, or set `ETCDCTL_ENDPOINTS`"
            ))),
            (None, Some(Err(error))) => Err(error.with("variable", "ETCDCTL_ENDPOINTS")),
            (None, Some(Ok(endpoints))) => Ok((endpoints, Self::read(url, true))),
            (Some(named), None) => Ok((named, Self::read(url, false))),
            (Some(named), Some(Ok(endpoints))) if named.overlaps(&endpoints) => {
                Ok((named, Self { encrypted: endpoints.encrypted, ..Self::read(url, false) }))
            }
            (Some(named), Some(_)) => {
                url.warn_of_exclusion(
                    format!(
                        "`ETCDCTL_ENDPOINTS` names other members than the engine URL, so the `ETCDCTL_` variables are ignored \
                         and the locks are on {}",
                        named.addresses.join(",")
                    ),
                    "unset them, or correct the URL",
                );
                Ok((named, Self::default()))
            }
        }
    }

    fn read(url: &EngineUrl, chose_members: bool) -> Self {
        let (user, password) = url.variable("ETCDCTL_USER").map(|login| split_login(&login)).unzip();
        Self {
            chose_members,
            gave_password: false,
            user,
            password: url.variable("ETCDCTL_PASSWORD").or(password.flatten()),
            ca: url.variable("ETCDCTL_CACERT"),
            cert: url.variable("ETCDCTL_CERT"),
            key: url.variable("ETCDCTL_KEY"),
            encrypted: None,
            secure_transport: url
                .variable("ETCDCTL_INSECURE_TRANSPORT")
                .is_some_and(|value| ["0", "f", "false"].contains(&&*value.to_ascii_lowercase())),
        }
    }

    /// Whether `etcdctl` would encrypt its connection to endpoints without a scheme.
    pub(super) fn implies_tls(&self) -> bool {
        self.chose_members && (self.ca.is_some() || self.cert.is_some())
    }

    /// Called when the URL defaults to plain text. If `etcdctl` would use TLS, this refuses to send the environment's password,
    /// and otherwise warns.
    pub(super) fn check_plain_text(&self, url: &mut EngineUrl) -> Result<()> {
        let variable = match self.encrypted {
            Some(true) => "ETCDCTL_ENDPOINTS",
            None if self.ca.is_some() => "ETCDCTL_CACERT",
            None if self.cert.is_some() => "ETCDCTL_CERT",
            None if self.secure_transport => "ETCDCTL_INSECURE_TRANSPORT",
            _ => return Ok(()),
        };
        let problem = format!("`{variable}` makes etcdctl use TLS, but the engine URL does not");
        let remedy = "write `etcds://` to encrypt, or `sslmode=disable`";
        if self.gave_password {
            return Err(refuse(format!(
                "the password comes from the environment, where {problem}; {remedy}"
            )));
        }
        url.warn(problem, remedy);
        Ok(())
    }

    /// Fills in the certificate files that the URL does not name. Returns whether the system's CAs must stay trusted in
    /// addition to a CA from the environment.
    pub(super) fn complete_files(&self, url: &mut EngineUrl, options: &mut Options) -> bool {
        let files = &mut options.files;
        if files.identity.is_none() {
            if self.cert.is_some() != self.key.is_some() {
                url.warn(
                    "only one of `ETCDCTL_CERT` and `ETCDCTL_KEY` is set, so no client certificate is used",
                    "set both",
                );
            }
            let cert = self.file(url, "ETCDCTL_CERT", self.cert.as_deref());
            files.identity = cert.zip(self.file(url, "ETCDCTL_KEY", self.key.as_deref()));
        }
        if files.ca.is_some() {
            return false;
        }
        if self.gave_password && options.mode.is_none() {
            files.ca = self.ca.as_deref().map(PathBuf::from);
            return false;
        }
        files.ca = self.file(url, "ETCDCTL_CACERT", self.ca.as_deref());
        files.ca.is_some() && !self.chose_members
    }

    /// Returns `path`, the value of `variable`. If the URL names the members, the variable may be meant for another
    /// cluster, so an unreadable file is skipped with a warning.
    fn file(&self, url: &mut EngineUrl, variable: &str, path: Option<&str>) -> Option<PathBuf> {
        let path = path?;
        if !self.chose_members
            && let Err(error) = File::open(path)
        {
            url.warn(
                format!("`{variable}` is ignored, because its file cannot be opened: {error}"),
                "unset it if it is not needed",
            );
            return None;
        }
        Some(path.into())
    }

    /// The login for a URL that names no user.
    pub(super) fn login(&mut self, url: &mut EngineUrl) -> Option<(String, String)> {
        let user = self.user.clone()?;
        if self.password.is_none() {
            url.warn("`ETCDCTL_USER` is ignored, because it has no password", "set `ETCDCTL_PASSWORD`");
        }
        self.password_of(&user).map(|password| (user, password))
    }

    /// The environment's password for the URL's `user`. `None` if `ETCDCTL_USER` names a different user.
    pub(super) fn password_of(&mut self, user: &str) -> Option<String> {
        let password = self.password.clone().filter(|_| self.user.as_deref().is_none_or(|own| own == user));
        self.gave_password = password.is_some();
        password
    }
}
