//! Checks the validity periods of certificates.

use std::path::Path;

use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::TbsCertificate;

use super::x509;
use crate::examine::{Finding, Severity};

const CHECK: &str = "certificate";
const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
/// A certificate counts as expiring soon if less than this is left and it is also in the last fifth of its lifetime.
/// Automatic renewal happens earlier than that, so a short-lived certificate does not cause a permanent warning.
const NOTICE_MAX: u64 = 30 * DAY;
const CHAIN_MAX: usize = 8;

/// A finding about when the certificate expires. `name` is how the message refers to the certificate.
pub(super) fn check(name: &str, der: &CertificateDer<'_>) -> Option<Finding> {
    Some(judge(name, &x509::parse(der)?))
}

/// Like [`check`], but returns a finding only if the certificate has expired or is not valid yet.
pub(super) fn if_invalid(name: &str, der: &CertificateDer<'_>) -> Option<Finding> {
    let certificate = x509::parse(der)?;
    let (start, end) = dates(&certificate);
    (!(start..=end).contains(&UnixTime::now().as_secs())).then(|| judge(name, &certificate))
}

pub(super) fn ca_name(file: Option<&Path>) -> String {
    file.map_or("the system's CA certificate".to_owned(), |file| {
        format!("the CA certificate in `{}`", file.display())
    })
}

/// Findings about the expiry of the server's certificate and of the CAs in its chain. Other CAs in a bundle are ignored.
pub(super) fn of_chain(
    host: &str,
    (leaf, intermediates): (&CertificateDer<'_>, &[CertificateDer<'_>]),
    (ca_file, cas): (Option<&Path>, &[CertificateDer<'_>]),
) -> Vec<Finding> {
    let Some(mut current) = x509::parse(leaf) else { return Vec::new() };
    let mut findings = vec![judge(&format!("the certificate of the server `{host}`"), &current)];
    while current.issuer != current.subject && findings.len() < CHAIN_MAX {
        let issuer = |among: &[CertificateDer<'_>]| {
            let all = among.iter().filter_map(|der| x509::parse(der));
            all.filter(|other| other.subject == current.issuer).max_by_key(|other| dates(other).1)
        };
        if let Some(ca) = issuer(cas) {
            findings.push(judge(&ca_name(ca_file), &ca));
            break;
        }
        let Some(next) = issuer(intermediates) else { break };
        findings.push(judge(&format!("a CA certificate that the server `{host}` sends"), &next));
        current = next;
    }
    findings
}

/// The first and the last second of validity, since 1970.
fn dates(certificate: &TbsCertificate) -> (u64, u64) {
    let validity = certificate.validity;
    (validity.not_before.to_unix_duration().as_secs(), validity.not_after.to_unix_duration().as_secs())
}

fn judge(name: &str, certificate: &TbsCertificate) -> Finding {
    let (now, (start, end)) = (UnixTime::now().as_secs(), dates(certificate));
    let (from, until) = (certificate.validity.not_before, certificate.validity.not_after);
    let warning = |message, remedy| Finding::new(CHECK, Severity::Warning, message, remedy);
    let lifetime = end.saturating_sub(start);
    if now > end {
        warning(format!("{name} has expired: it was valid until {until}"), "renew it")
    } else if now < start {
        warning(format!("{name} is not valid before {from}"), "check this machine's clock, and the issuer's")
    } else if end - now < NOTICE_MAX.min(lifetime / 5) {
        warning(
            format!("{name} expires soon, at {until}"),
            "renew it before then; leasehold needs no restart",
        )
    } else if end - now < NOTICE_MAX {
        let lifetime =
            if lifetime < 2 * DAY { (lifetime.div_ceil(HOUR), "h") } else { (lifetime / DAY, "days") };
        let (count, unit) = lifetime;
        Finding::fine(
            CHECK,
            format!("{name} expires at {until}; it lasts only {count} {unit}, so it needs automatic renewal"),
        )
    } else {
        Finding::fine(CHECK, format!("{name} is valid until {until}"))
    }
}
