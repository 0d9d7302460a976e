//! Reads the system's CAs.

use rustls::pki_types::CertificateDer;

use super::host_cas;

/// The system's CAs, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`, and those of the host language.
pub fn system_cas() -> Vec<CertificateDer<'static>> {
    [read().certs, host_cas()].concat()
}

fn read() -> rustls_native_certs::CertificateResult {
    // In a forked child, read the CA bundle instead of the keychain, because Apple's Security framework can crash there.
    #[cfg(target_os = "macos")]
    if ["SSL_CERT_FILE", "SSL_CERT_DIR"].iter().all(|name| std::env::var_os(name).is_none()) && is_forked() {
        return rustls_native_certs::load_certs_from_paths(Some("/etc/ssl/cert.pem".as_ref()), None);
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
