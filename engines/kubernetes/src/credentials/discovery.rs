//! Finds the cluster: chooses between the pod's service account and a kubeconfig.

use std::path::{self, Path, PathBuf};

use leasehold_core::Result;
use leasehold_core::url::format_address;

use super::access::{Access, Login, Source, server};
use super::kubeconfig;
use super::tls::{Pem, Tls};
use crate::config::Config;
use crate::error::invalid;

/// Where a pod finds its service account.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Makes a path absolute, because the file is read again later, when the working directory may have changed.
fn absolute(path: &Path) -> PathBuf {
    path::absolute(path).unwrap_or_else(|_| path.to_owned())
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
        let in_home = variables.home.as_ref().map(|home| Path::new(home).join(".kube/config"));
        match in_home.filter(|file| file.exists()) {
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

    /// Reads the same kubeconfig context again, to get its current credentials. If that fails or the context now names another
    /// server, this returns the old value, because a running engine must never switch to another cluster.
    pub(super) fn reread(&self) -> Self {
        let reread = match &self.source {
            // Only regular files are read again, because a pipe can be read only once.
            Source::Kubeconfig { files, context } if files.iter().all(|file| file.is_file()) => {
                kubeconfig::load(files.clone(), Some(context)).ok()
            }
            _ => None,
        };
        reread.filter(|reread| reread.server == self.server).unwrap_or_else(|| self.clone())
    }
}
