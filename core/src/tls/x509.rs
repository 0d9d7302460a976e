//! The fields of a certificate that rustls does not expose.

use rustls::pki_types::SubjectPublicKeyInfoDer;
use x509_cert::der::{Decode, Encode};
use x509_cert::{Certificate, TbsCertificate};

pub(super) fn parse(der: &[u8]) -> Option<TbsCertificate> {
    Certificate::from_der(der).ok().map(|certificate| certificate.tbs_certificate)
}

pub(super) fn public_key(der: &[u8]) -> Option<SubjectPublicKeyInfoDer<'static>> {
    parse(der)?.subject_public_key_info.to_der().ok().map(Into::into)
}
