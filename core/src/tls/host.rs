//! The CAs of the language runtime that has loaded leasehold, such as Node. They are trusted wherever the system's CAs are.

use std::sync::Mutex;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::sync::Unpoisoned;

static CAS: Mutex<Vec<CertificateDer<'static>>> = Mutex::new(Vec::new());

/// Trusts these certificates in this process from now on, and skips malformed ones. It is not part of the public API.
pub fn add_host_cas(pem: &str) {
    let mut cas = CAS.lock().unpoisoned();
    for ca in CertificateDer::pem_slice_iter(pem.as_bytes()).flatten() {
        if !cas.contains(&ca) {
            cas.push(ca);
        }
    }
}

/// The certificates that have been added. It is not part of the public API.
pub fn host_cas() -> Vec<CertificateDer<'static>> {
    CAS.lock().unpoisoned().clone()
}
