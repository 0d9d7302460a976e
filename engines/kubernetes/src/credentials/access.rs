//! A cluster's address, and how to log in to it.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use hyper::Uri;
use leasehold_core::Result;
use leasehold_core::text::FILE_BYTES_MAX;

use super::exec::Plugin;
use super::file::read_text;
use super::tls::Tls;
use crate::config::is_namespace;
use crate::error::invalid;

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

impl Access {
    /// The namespace of the pod or of the context.
    pub(crate) fn namespace(&self) -> Result<String> {
        let namespace = match &self.source {
            Source::Account(directory) => {
                read_text("the pod's namespace", &directory.join("namespace"), FILE_BYTES_MAX)?
                    .trim()
                    .to_owned()
            }
            Source::Kubeconfig { .. } => self.namespace.clone().unwrap_or_else(|| "default".to_owned()),
        };
        let refuse = || {
            invalid(format!("the namespace of {} is invalid; write `kubernetes://NAMESPACE`", self.source))
        };
        is_namespace(&namespace).then_some(namespace).ok_or_else(refuse)
    }
}

/// Normalizes a server's URL. Also returns whether credentials may be sent to it, which requires `https` or a loopback address.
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
