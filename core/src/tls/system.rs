//! Reads the system's CAs.

use std::env;
use std::path::Path;
use std::sync::LazyLock;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls_native_certs::load_certs_from_paths;

use super::{host_cas, reload};
use crate::examine::{Finding, Severity};
use crate::warnings::Reporter;

/// The system's CAs, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`, and those of the host language.
pub fn system_cas() -> Vec<CertificateDer<'static>> {
    let Some(file) = env::var_os("SSL_CERT_FILE") else { return [read().certs, host_cas()].concat() };
    let mut cas = named_cas(file.as_ref());
    for directory in env::split_paths(&env::var_os("SSL_CERT_DIR").unwrap_or_default()) {
        cas.extend(load_certs_from_paths(None, Some(&directory)).certs);
    }
    cas.sort_unstable_by(|a, b| a.cmp(b));
    cas.dedup();
    [cas, host_cas()].concat()
}

/// The CAs in `SSL_CERT_FILE`. The library would read that file without a limit.
fn named_cas(file: &Path) -> Vec<CertificateDer<'static>> {
    static UNUSABLE: LazyLock<Reporter> = LazyLock::new(Reporter::default);
    let pem = reload::read(file).inspect_err(|error| {
        if !file.as_os_str().is_empty() {
            let message = format!("SSL_CERT_FILE is ignored: {error}");
            UNUSABLE.warn(Finding::new("tls", Severity::Warning, message, "or unset the variable"));
        }
    });
    CertificateDer::pem_slice_iter(&pem.unwrap_or_default()).flatten().collect()
}

fn read() -> rustls_native_certs::CertificateResult {
    // In a forked child, read the CA bundle instead of the keychain, because Apple's Security framework can crash there.
    #[cfg(target_os = "macos")]
    if env::var_os("SSL_CERT_DIR").is_none() && is_forked() {
        return load_certs_from_paths(Some("/etc/ssl/cert.pem".as_ref()), None);
    }
    rustls_native_certs::load_native_certs()
}

/// Whether this process has not called `exec` since its fork. This asks the kernel, because a fork handler would miss a fork
/// that happened before this library was loaded.
#[cfg(target_os = "macos")]
#[expect(unsafe_code, reason = "nix lacks this call")]
fn is_forked() -> bool {
    use nix::libc::{PROC_PIDTBSDINFO, getpid, proc_bsdinfo, proc_pidinfo};

    const PROC_FLAG_EXEC: u32 = 0x4000;
    let size = size_of::<proc_bsdinfo>() as i32;
    // SAFETY: the structure has only integers, and the call writes at most `size` bytes.
    unsafe {
        let mut info: proc_bsdinfo = std::mem::zeroed();
        proc_pidinfo(getpid(), PROC_PIDTBSDINFO, 0, (&raw mut info).cast(), size) == size
            && info.pbi_flags & PROC_FLAG_EXEC == 0
    }
}
