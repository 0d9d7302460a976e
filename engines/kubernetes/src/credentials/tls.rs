//! The certificates of a cluster and a user. Files are read again for each connection.

use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::Result;
use leasehold_core::kit::http::{Connector, Pool};
use leasehold_core::text::CERTIFICATE_BYTES_MAX;
use leasehold_core::tls::{self, Mode, Setup};
use rustls::pki_types::ServerName;

use super::file::read_text;
use crate::error::invalid;

/// How long an idle connection is kept. The API server closes one after 90 s, and load balancers often after 60 s.
const IDLE_MAX: Duration = Duration::from_secs(50);

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Pem {
    File(PathBuf),
    Data(Vec<u8>),
}

impl Pem {
    pub(super) fn read(&self) -> Result<Vec<u8>> {
        match self {
            Self::File(path) => {
                read_text("the certificate or key", path, CERTIFICATE_BYTES_MAX).map(String::into_bytes)
            }
            Self::Data(data) => Ok(data.clone()),
        }
    }

    fn file(&self) -> Option<PathBuf> {
        if let Self::File(path) = self { Some(path.clone()) } else { None }
    }
}

#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Tls {
    /// The cluster's CA certificate. If it is `None`, the system's CAs are trusted.
    pub(super) ca: Option<Pem>,
    /// The client's certificate and its key.
    pub(super) identity: Option<(Pem, Pem)>,
    pub(super) server_name: Option<String>,
    pub(crate) is_insecure: bool,
}

impl Tls {
    pub(super) fn pool(&self, timeout: Duration) -> Result<Pool> {
        let files = tls::Tls {
            ca: self.ca.as_ref().and_then(Pem::file),
            identity: self
                .identity
                .as_ref()
                .and_then(|(certificate, key)| certificate.file().zip(key.file())),
        };
        let mut setup =
            Setup::load(if self.is_insecure { Mode::NoVerify } else { Mode::VerifyFull }, &files)?;
        if let Some(Pem::Data(ca)) = &self.ca {
            setup.set_ca("certificate-authority-data", ca.clone())?;
        }
        if let (Some((certificate, key)), None) = (&self.identity, files.identity) {
            setup.set_identity(
                ["client-certificate-data", "client-key-data"],
                [certificate.read()?, key.read()?],
            )?;
        }
        let name = self.server_name.clone().map(ServerName::try_from).transpose();
        let name =
            name.map_err(|_| invalid("the cluster's `tls-server-name` is not a host name; correct it"))?;
        Ok(Connector::new(setup.config(), name, timeout).pool(IDLE_MAX))
    }
}
