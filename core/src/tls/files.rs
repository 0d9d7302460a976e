//! The CAs that a client trusts, and its own certificate.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;

use super::reload::{Parse, Reloaded, Version, unusable};
use super::{expiry, system_cas, x509};
use crate::error::Result;
use crate::sync::Unpoisoned;
use crate::warnings::Reporter;

/// How long the system's CAs are cached. They are hundreds of files, too many to read for each connection.
const SYSTEM_CAS_SECONDS: u64 = 60;

/// A set of CAs.
pub(super) struct Trust {
    pub(super) roots: RootCertStore,
    pub(super) certificates: Vec<CertificateDer<'static>>,
}

impl Trust {
    /// Skips the certificates whose kind rustls does not know.
    fn new(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        Self { roots, certificates }
    }
}

impl Parse<1> for Trust {
    fn parse([path]: &[PathBuf; 1], [contents]: &[Vec<u8>; 1]) -> Result<Self> {
        let trust = Self::new(certificates(path, contents)?);
        if trust.roots.is_empty() { Err(unusable(path, "its certificates are malformed")) } else { Ok(trust) }
    }
}

pub(super) struct CaFile {
    file: Reloaded<Trust, 1>,
    expired: Reporter,
}

impl CaFile {
    pub(super) fn load(path: &Path) -> Result<Self> {
        Reloaded::load([path]).map(Self::new)
    }

    pub(super) fn new(file: Reloaded<Trust, 1>) -> Self {
        Self { file, expired: Reporter::default() }
    }

    pub(super) fn path(&self) -> &Path {
        &self.file.paths[0]
    }

    /// The CAs for a new connection. Warns if none of them is currently valid, because rustls ignores the dates of a CA,
    /// whereas OpenSSL would refuse it.
    pub(super) fn current(&self) -> Arc<Version<Trust, 1>> {
        let current = self.file.current();
        let expired = |ca| expiry::if_invalid(&expiry::ca_name(Some(self.path())), ca);
        let all: Option<Vec<_>> = current.value.certificates.iter().map(expired).collect();
        if let Some(finding) = all.and_then(|mut all| all.pop()) {
            self.expired.warn(finding);
        }
        current
    }
}

/// The system's CAs, and when they were read.
#[derive(Default)]
pub(super) struct SystemCas(Mutex<Option<(u64, Arc<Trust>)>>);

impl SystemCas {
    pub(super) fn cached(&self, now: UnixTime) -> Option<Arc<Trust>> {
        let (read, trust) = self.0.lock().unpoisoned().clone()?;
        (now.as_secs().abs_diff(read) < SYSTEM_CAS_SECONDS).then_some(trust)
    }

    /// Reads and caches the system's CAs. Finding none is not an error here, because the handshake then fails and reports
    /// it.
    pub(super) fn read(&self, now: UnixTime) -> Arc<Trust> {
        let trust = Arc::new(Trust::new(system_cas()));
        *self.0.lock().unpoisoned() = Some((now.as_secs(), Arc::clone(&trust)));
        trust
    }
}

impl Parse<2> for Arc<CertifiedKey> {
    fn parse([cert_path, key_path]: &[PathBuf; 2], [cert, key]: &[Vec<u8>; 2]) -> Result<Self> {
        // The errors of the PEM parser are left out, because they can quote the key.
        let secret = PrivateKeyDer::from_pem_slice(key).ok().or_else(|| key.clone().try_into().ok());
        let secret = secret.ok_or_else(|| unusable(key_path, "there is no unencrypted private key in it"))?;
        let signer = rustls::crypto::ring::sign::any_supported_type(&secret).map_err(|_| {
            unusable(key_path, "the key is not RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")
        })?;
        let chain = certificates(cert_path, cert)?;
        // Compare the keys here, because rustls's own comparison rejects an X.509 version 1 certificate, and accepting one
        // is the server's decision.
        if x509::public_key(&chain[0]).zip(signer.public_key()).is_some_and(|(one, other)| *one != *other) {
            let why = format!("it is not the key of the first certificate in `{}`", cert_path.display());
            return Err(unusable(key_path, why));
        }
        Ok(Self::new(CertifiedKey::new(chain, signer)))
    }
}

/// The client's certificate and its key.
pub(super) struct Identity {
    files: Reloaded<Arc<CertifiedKey>, 2>,
    name: String,
    expired: Reporter,
}

impl Identity {
    pub(super) fn load(cert: &Path, key: &Path) -> Result<Self> {
        Reloaded::load([cert, key]).map(Self::new)
    }

    pub(super) fn new(files: Reloaded<Arc<CertifiedKey>, 2>) -> Self {
        let name = format!("the client certificate `{}`", files.paths[0].display());
        let expired = Reporter::default();
        expired.note(|| Vec::from_iter(expiry::check(&name, &files.last().value.cert[0])));
        Self { files, name, expired }
    }

    /// The certificate and key for a new connection. Warns if the certificate has expired, because a server that refuses it
    /// often closes the connection without giving a reason.
    pub(super) fn current(&self) -> Arc<Version<Arc<CertifiedKey>, 2>> {
        let current = self.files.current();
        if let Some(finding) = expiry::if_invalid(&self.name, &current.value.cert[0]) {
            self.expired.warn(finding);
        }
        current
    }
}

/// Parses one or more certificates in PEM. A single one in DER is accepted too, as MySQL's driver does.
fn certificates(path: &Path, contents: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(contents).collect();
    match all.map_err(|_| unusable(path, "it is incomplete or malformed"))? {
        all if !all.is_empty() => Ok(all),
        _ if x509::parse(contents).is_some() => Ok(vec![contents.to_vec().into()]),
        _ => Err(unusable(path, "there is no certificate in it")),
    }
}
