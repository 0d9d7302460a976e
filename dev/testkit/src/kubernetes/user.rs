//! The API server's users, and their kubeconfig files.

use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::NAMESPACE;

/// A user that the API server knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum User {
    /// May do everything.
    Admin,
    /// Has only the Role `leasehold`, and a static token.
    Locker,
    /// Has only the Role `leasehold`, and a client certificate.
    Certificate,
    /// Has a valid token and no permissions.
    Nobody,
}

impl User {
    /// The name that RBAC uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Locker => "locker",
            // The certificate's common name.
            Self::Certificate => "client",
            Self::Nobody => "nobody",
        }
    }

    /// The bearer token, if the user has one.
    pub fn token(self) -> Option<String> {
        (self != Self::Certificate).then(|| format!("{}-token", self.name()))
    }

    pub(super) fn kubeconfig(self, folder: &Path, addr: SocketAddr) -> PathBuf {
        folder.join(format!("{}-{}.kubeconfig", self.name(), addr.port()))
    }

    /// Replaces the file atomically, because another test may be reading it.
    pub(super) fn write_kubeconfig(self, folder: &Path, addr: SocketAddr) -> io::Result<PathBuf> {
        let name = self.name();
        let login = match self.token() {
            Some(token) => format!("token: {token}"),
            None => "client-certificate: client.pem\n    client-key: client.key".to_owned(),
        };
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        write!(
            file,
            "apiVersion: v1
kind: Config
current-context: test
clusters:
- name: test
  cluster:
    server: https://{addr}
    certificate-authority: ca.pem
contexts:
- name: test
  context:
    cluster: test
    user: {name}
    namespace: {NAMESPACE}
users:
- name: {name}
  user:
    {login}
"
        )?;
        let path = self.kubeconfig(folder, addr);
        fs::rename(file.into_temp_path().keep()?, &path)?;
        Ok(path)
    }
}
