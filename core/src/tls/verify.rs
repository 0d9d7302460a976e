//! Verifies a server's certificate as far as the mode requires. rustls does the checks. This module adds support for the
//! self-signed certificates that servers' manuals tell people to create.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use super::advice::webpki_fault;
use super::files::{CaFile, SystemCas, Trust};
use super::{Mode, expiry, host_cas, x509};
use crate::examine::{Finding, Severity};
use crate::warnings::Reporter;

#[derive(Clone)]
pub(super) struct Verifier {
    pub(super) mode: Mode,
    pub(super) ca: Option<Arc<CaFile>>,
    pub(super) native: Option<Arc<NativeCa>>,
    /// The host names that a certificate may have instead, if its server is reached by IP address.
    pub(super) other_names: Vec<ServerName<'static>>,
    pub(super) reporter: Arc<Reporter>,
    system: Arc<SystemCas>,
}

/// The CA file of the server's native client.
pub(super) struct NativeCa {
    file: CaFile,
    source: &'static str,
}

impl NativeCa {
    pub(super) fn new(file: CaFile, source: &'static str) -> Self {
        Self { file, source }
    }
}

/// What a server has sent in one handshake.
struct Presented<'a> {
    certificate: &'a CertificateDer<'a>,
    intermediates: &'a [CertificateDer<'a>],
    host: &'a ServerName<'a>,
    now: UnixTime,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").field("mode", &self.mode).finish_non_exhaustive()
    }
}

impl Verifier {
    pub(super) fn new(mode: Mode, ca: Option<CaFile>) -> Self {
        let (reporter, system) = Default::default();
        Self { mode, ca: ca.map(Arc::new), native: None, other_names: Vec::new(), reporter, system }
    }

    fn verify(&self, server: &Presented<'_>) -> Result<(), Error> {
        let Some(NativeCa { file, source }) = self.native.as_deref() else {
            return self.verify_as_configured(server);
        };
        let Err(refusal) = self.verify_by_file(server, file) else { return Ok(()) };
        match self.verify_as_configured(server) {
            Ok(()) => {
                let message = format!(
                    "the certificate of the server `{}` is accepted, although the CAs of {source} reject it ({refusal})",
                    server.host.to_str()
                );
                let remedy = "name the server's CA with `ca=FILE` in the engine URL";
                self.reporter.warn(Finding::new("tls", Severity::Warning, message, remedy));
                Ok(())
            }
            Err(other) if refusal == CertificateError::UnknownIssuer.into() => Err(other),
            Err(_) => Err(refusal),
        }
    }

    fn verify_as_configured(&self, server: &Presented<'_>) -> Result<(), Error> {
        match (&self.ca, self.mode) {
            (Some(file), _) => self.verify_by_file(server, file),
            (None, Mode::Disable) => Err(CertificateError::UnknownIssuer.into()),
            (None, Mode::Allow | Mode::Prefer | Mode::NoVerify) => {
                self.note_dates(server, None, &[]);
                Ok(())
            }
            // Always check the host name here, because otherwise any certificate from any public CA would pass.
            (None, Mode::VerifyCa | Mode::VerifyFull) => {
                let is_named = host_cas().iter().any(|named| named == server.certificate);
                let verify = |trust: Arc<Trust>| {
                    self.note_dates(server, None, &trust.certificates);
                    self.verify_by(server, &trust, is_named, true)
                };
                match self.system.cached(server.now).map(verify) {
                    // Read the system's CAs again after a failure, because the CA may have been added since they were
                    // cached.
                    None | Some(Err(_)) => verify(self.system.read(server.now)),
                    Some(Ok(())) => Ok(()),
                }
            }
        }
    }

    fn verify_by_file(&self, server: &Presented<'_>, file: &CaFile) -> Result<(), Error> {
        let trust = &file.current().value;
        self.note_dates(server, Some(file.path()), &trust.certificates);
        let is_named = trust.certificates.iter().any(|named| named == server.certificate);
        self.verify_by(server, trust, is_named, self.mode == Mode::VerifyFull)
    }

    /// Verifies the certificate against `trust`. `is_named` is whether the user has named this exact certificate as trusted.
    fn verify_by(
        &self,
        server: &Presented<'_>,
        trust: &Trust,
        is_named: bool,
        checks_name: bool,
    ) -> Result<(), Error> {
        let &Presented { certificate, intermediates, host, now } = server;
        let parsed = ParsedCertificate::try_from(certificate)?;
        match verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &trust.roots,
            intermediates,
            now,
            algorithms().all,
        ) {
            // Accept a named certificate that is marked as a CA, which is how `openssl req -x509` creates a self-signed one.
            // Its dates are valid, because webpki reports this error only after checking them.
            Err(Error::InvalidCertificate(fault))
                if is_named && webpki_fault(&fault) == Some(&webpki::Error::CaUsedAsEndEntity) => {}
            other => other?,
        }
        let verify_name = |host: &ServerName<'_>| match verify_server_name(&parsed, host) {
            // As in libpq, the common name is used if the certificate has no subject alternative name. Here that applies
            // only to a certificate that the user has named.
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented, ..
            })) if is_named && presented.is_empty() && has_common_name(certificate, &host.to_str()) => Ok(()),
            other => other,
        };
        let has_other_name = || {
            matches!(host, ServerName::IpAddress(_))
                && self.other_names.iter().any(|name| verify_name(name).is_ok())
        };
        if !checks_name || has_other_name() { Ok(()) } else { verify_name(host) }
    }

    fn note_dates(&self, server: &Presented<'_>, ca_file: Option<&Path>, cas: &[CertificateDer<'_>]) {
        let chain = (server.certificate, server.intermediates);
        self.reporter.note(|| expiry::of_chain(&server.host.to_str(), chain, (ca_file, cas)));
    }
}

/// The handshake's signature is checked in every mode.
impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(&Presented { certificate, intermediates, host, now })
            .map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(key) = key_if_unparsable(certificate) else {
            return verify_tls12_signature(message, certificate, signature, &algorithms());
        };
        let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        let schemes = algorithms().mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let mut candidates = schemes.flat_map(|(_, algorithms)| *algorithms);
        if candidates
            .any(|algorithm| key.verify_signature(*algorithm, message, signature.signature()).is_ok())
        {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match key_if_unparsable(certificate) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms()),
            None => verify_tls13_signature(message, certificate, signature, &algorithms()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    super::provider().signature_verification_algorithms
}

/// The public key of a certificate that webpki cannot parse, such as one of X.509 version 1. Only a mode that verifies
/// nothing gets this far with such a certificate, and the key lets it still encrypt.
fn key_if_unparsable(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    ParsedCertificate::try_from(certificate).err().and_then(|_| x509::public_key(certificate))
}

/// Whether the subject has this host as a common name.
fn has_common_name(certificate: &CertificateDer<'_>, host: &str) -> bool {
    /// The DER of the attribute's type. The string's tag, length and bytes follow it.
    const COMMON_NAME: [u8; 5] = [0x06, 0x03, 0x55, 0x04, 0x03];
    let Ok(parsed) = webpki::EndEntityCert::try_from(certificate) else { return false };
    parsed.subject().windows(COMMON_NAME.len() + 2 + host.len()).any(|attribute| {
        matches!(attribute.strip_prefix(&COMMON_NAME), Some([_tag, length, name @ ..])
            if usize::from(*length) == name.len() && name.eq_ignore_ascii_case(host.as_bytes()))
    })
}
