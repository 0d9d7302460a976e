//! Chooses between the pod's account and a kubeconfig.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::net::IpAddr;
use std::path::{self, Path, PathBuf};

use hyper::Uri;
use leasehold_core::Result;
use leasehold_core::url::format_address;

use super::exec::Plugin;
use super::kubeconfig;
use super::tls::{Pem, Tls};
use crate::config::{Config, is_namespace};
use crate::error::invalid;

/// Where a pod finds its service account.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const FILE_BYTES_MAX: u64 = 16 << 20;

/// A cluster, and how to log in to it. It has no `Debug`, because it holds secrets.
#[derive(Clone)]
pub(crate) struct Access {
    /// The URL, without a slash at its end.
    pub(crate) server: String,
    pub(crate) source: Source,
    pub(crate) tls: Tls,
    pub(super) login: Login,
    /// The context's namespace.
    pub(super) namespace: Option<String>,
}

#[derive(Clone)]
pub(crate) enum Source {
    Account(PathBuf),
    Kubeconfig { files: Vec<PathBuf>, context: String },
}

/// Where the token comes from.
#[derive(Clone)]
pub(super) enum Login {
    None,
    Token(String),
    TokenFile(PathBuf),
    Exec(Plugin),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Account(directory) => write!(f, "the service account in `{}`", directory.display()),
            Self::Kubeconfig { files, context } => write!(f, "the context `{context}` of {}", list(files)),
        }
    }
}

pub(super) fn list(files: &[PathBuf]) -> String {
    files.iter().map(|file| format!("`{}`", file.display())).collect::<Vec<_>>().join(", ")
}

/// The files are read again later, when the working directory may be another.
fn absolute(path: &Path) -> PathBuf {
    path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

pub(super) fn read_text(what: &str, path: &Path) -> Result<String> {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
    read.map_err(|why| {
        invalid(format!("cannot read {what} `{}`: {why}; check the path and its permissions", path.display()))
    })?;
    Ok(text)
}

impl Access {
    pub(crate) fn find(config: &Config) -> Result<Self> {
        let (variables, context) = (&config.variables, config.context.as_deref());
        if let Some(directory) = &config.service_account {
            return Self::of_account(config, absolute(directory));
        }
        if let Some(file) = &config.kubeconfig {
            return kubeconfig::load(vec![absolute(file)], context);
        }
        if let Some(paths) = &variables.kubeconfig {
            // Like kubectl, this skips missing files.
            let files: Vec<_> = std::env::split_paths(paths)
                .filter(|file| file.exists())
                .map(|file| absolute(&file))
                .collect();
            if files.is_empty() {
                return Err(invalid(format!(
                    "no file of `KUBECONFIG={paths}` exists; correct the variable, or unset it"
                )));
            }
            return kubeconfig::load(files, context);
        }
        if variables.service_host.is_some() && context.is_none() && Path::new(ACCOUNT).exists() {
            return Self::of_account(config, ACCOUNT.into());
        }
        match variables
            .home
            .as_ref()
            .map(|home| Path::new(home).join(".kube/config"))
            .filter(|file| file.exists())
        {
            Some(file) => kubeconfig::load(vec![absolute(&file)], context),
            None => Err(invalid(
                "no Kubernetes cluster was found in `KUBECONFIG`, a pod's service account or `~/.kube/config`; name a file with \
                 `?kubeconfig=FILE`, or set `automountServiceAccountToken: true` in the pod",
            )),
        }
    }

    fn of_account(config: &Config, directory: PathBuf) -> Result<Self> {
        let port = config.variables.service_port.as_ref().and_then(|port| port.parse().ok());
        let (host, port) = config.variables.service_host.as_ref().zip(port).ok_or_else(|| {
            invalid("a service account needs `KUBERNETES_SERVICE_HOST` and `KUBERNETES_SERVICE_PORT`; outside a pod, use a kubeconfig")
        })?;
        Ok(Self {
            server: server(&format_address(host, port))?.0,
            tls: Tls { ca: Some(Pem::File(directory.join("ca.crt"))), ..Tls::default() },
            login: Login::TokenFile(directory.join("token")),
            namespace: None,
            source: Source::Account(directory),
        })
    }

    /// The namespace of the pod or of the context.
    pub(crate) fn namespace(&self) -> Result<String> {
        let namespace = match &self.source {
            Source::Account(directory) => {
                read_text("the pod's namespace", &directory.join("namespace"))?.trim().to_owned()
            }
            Source::Kubeconfig { .. } => self.namespace.clone().unwrap_or_else(|| "default".to_owned()),
        };
        let refuse = || {
            invalid(format!("the namespace of {} is invalid; write `kubernetes://NAMESPACE`", self.source))
        };
        is_namespace(&namespace).then_some(namespace).ok_or_else(refuse)
    }

    /// The same context with the credentials that its files have now. A running engine never moves to another cluster.
    pub(super) fn reread(&self) -> Self {
        let reread = match &self.source {
            // A pipe can be read only once.
            Source::Kubeconfig { files, context } if files.iter().all(|file| file.is_file()) => {
                kubeconfig::load(files.clone(), Some(context)).ok()
            }
            _ => None,
        };
        reread.filter(|reread| reread.server == self.server).unwrap_or_else(|| self.clone())
    }
}

/// The URL of a server, and whether credentials may be sent to it.
pub(super) fn server(text: &str) -> Result<(String, bool)> {
    let scheme = if text.contains("://") { "" } else { "https://" };
    let url = format!("{scheme}{}", text.trim_end_matches('/'));
    let uri = url.parse::<Uri>().ok().filter(|_| !url.contains(['@', '?', '#']));
    let host = uri.as_ref().and_then(Uri::host).map(|host| host.trim_matches(['[', ']']));
    let is_private = match (uri.as_ref().and_then(Uri::scheme_str), host.filter(|host| !host.is_empty())) {
        (Some("https"), Some(_)) => true,
        (Some("http"), Some(host)) => {
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        }
        _ => {
            return Err(invalid("the cluster's `server` is not of the form `https://HOST:PORT`; correct it"));
        }
    };
    Ok((url, is_private))
}
