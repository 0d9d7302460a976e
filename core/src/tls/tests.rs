use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SigningKey, date_time_ymd};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection, SupportedProtocolVersion,
};
use x509_cert::der::asn1::BitString;
use x509_cert::der::{Decode, Encode};

use super::*;
use crate::examine::Severity;
use crate::url::EngineUrl;
use crate::{Error, ErrorKind, warnings};

fn options(query: &str) -> Result<(Options, Vec<crate::examine::Finding>)> {
    let mut url = EngineUrl::parse(&format!("x://h?{query}"))?;
    Ok((Options::take(&mut url)?, url.finish()?))
}

#[test]
fn native_spellings_mean_the_same_modes() {
    for (mode, queries) in [
        (None, &["", "cert=c&key=k"][..]),
        (
            Some(Mode::Disable),
            &[
                "sslmode=disable",
                "ssl-mode=DISABLED",
                "tls=false",
                "useSSL=false&verifyServerCertificate=false",
            ],
        ),
        (Some(Mode::Allow), &["sslmode=allow"]),
        (Some(Mode::Prefer), &["sslmode=prefer", "sslMode=PREFERRED", "tls=preferred"]),
        (Some(Mode::VerifyCa), &["sslmode=verify-ca", "ssl-mode=VERIFY_CA&ssl=true"]),
        (
            Some(Mode::VerifyFull),
            &["sslmode=require", "ssl-mode=VERIFY_IDENTITY", "ssl=true", "ca=f", "sslrootcert=system"],
        ),
        (
            Some(Mode::VerifyFull),
            &["sslaccept=strict", r#"ssl={"rejectUnauthorized":true}"#, "ssl_cert_reqs=CERT_REQUIRED"],
        ),
        (Some(Mode::NoVerify), &["sslmode=no-verify", "tls=skip-verify", "ssl=true&ssl_cert_reqs=none"]),
    ] {
        for query in queries {
            let (options, warnings) = options(query).unwrap();
            assert_eq!(
                (options.mode, warnings.len()),
                (mode, usize::from(mode == Some(Mode::NoVerify))),
                "{query}"
            );
        }
    }
    let files = Tls { ca: Some("a".into()), identity: Some(("c".into(), "k".into())) };
    for query in ["ca=a&cert=c&key=k", "sslrootcert=a&sslcert=c&sslkey=k", "ssl-ca=a&ssl-cert=c&ssl-key=k"] {
        assert_eq!(options(query).unwrap().0.files, files, "{query}");
    }
    assert_eq!(options("sslrootcert=system").unwrap().0.files.ca, None);
}

#[test]
fn unclear_options_are_refused() {
    for (query, reason) in [
        ("sslmode=verify-ful", "did you mean `verify-full`?"),
        ("tls=maybe", "unknown value"),
        ("sslaccept=loose", "unknown value"),
        ("ssl=true&sslmode=disable", "contradict"),
        ("ssl=true&sslmode=prefer", "contradict"),
        ("ssl=false&sslmode=require", "contradict"),
        ("sslmode=verify-full&ssl_cert_reqs=none", "contradict"),
        ("sslmode=prefer&sslrootcert=system", "needs `sslmode=verify-full`"),
        ("cert=c", "go together"),
    ] {
        let error = options(query).unwrap_err().to_string();
        assert!(error.contains(reason), "{query}: {error}");
    }
    let fixed = |query, by_scheme| options(query).unwrap().0.without_negotiation(by_scheme).ok();
    assert_eq!([fixed("sslmode=prefer", false), fixed("tls=false", true)], [None, None]);
    assert_eq!([fixed("", false), fixed("", true)], [Some(None), Some(Some(Mode::VerifyFull))]);
}

#[test]
fn an_unusable_file_is_named() {
    let (text, missing) =
        (Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml"), PathBuf::from("/none.pem"));
    for (files, reason) in [
        (
            Tls { ca: Some(text.clone()), identity: None },
            "Cargo.toml` as a certificate or key in PEM: there is no certificate",
        ),
        (Tls { ca: Some(missing.clone()), identity: None }, "cannot use `/none.pem`"),
        (Tls { ca: None, identity: Some((text, missing)) }, "cannot use `/none.pem`"),
    ] {
        let error = settings(Some(&files)).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

/// A certificate and the key that the server signs with.
struct Identity(rcgen::Certificate, KeyPair);

/// Parameters as `openssl req -x509` sets them.
fn marked_as_ca(common_name: &str, names: &[&str]) -> CertificateParams {
    let mut params =
        CertificateParams::new(names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>()).unwrap();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn self_signed(params: &CertificateParams) -> Identity {
    let key = KeyPair::generate().unwrap();
    Identity(params.self_signed(&key).unwrap(), key)
}

/// A CA that issues certificates.
struct Ca(Identity, CertificateParams);

impl Ca {
    fn new(name: &str) -> Self {
        Self::of(marked_as_ca(name, &[]))
    }

    fn of(params: CertificateParams) -> Self {
        Self(self_signed(&params), params)
    }

    fn issue(&self, params: &CertificateParams) -> Identity {
        let key = KeyPair::generate().unwrap();
        Identity(params.signed_by(&key, &Issuer::new(self.1.clone(), &self.0.1)).unwrap(), key)
    }
}

fn for_db() -> CertificateParams {
    CertificateParams::new(["db".to_owned()]).unwrap()
}

/// Makes a certificate valid between these hours from now.
fn valid(mut params: CertificateParams, hours: [i64; 2]) -> CertificateParams {
    let now = UnixTime::now().as_secs();
    let date =
        |hour: i64| date_time_ymd(1970, 1, 1) + Duration::from_secs(now.saturating_add_signed(hour * 3600));
    [params.not_before, params.not_after] = hours.map(date);
    params
}

/// A server that presents `certificate` and signs with `key`. With `clients`, it requires a certificate from that CA.
fn serve(
    (certificate, key): (&CertificateDer<'static>, &KeyPair),
    version: &'static SupportedProtocolVersion,
    clients: Option<&Ca>,
) -> Arc<ServerConfig> {
    let provider = Arc::new(super::provider());
    let key = provider.key_provider.load_private_key(key.serialize_der().try_into().unwrap()).unwrap();
    let identity = SingleCertAndKey::from(CertifiedKey::new(vec![certificate.clone()], key));
    let verifier = clients.map_or_else(WebPkiClientVerifier::no_client_auth, |ca| {
        let mut roots = RootCertStore::empty();
        roots.add(ca.0.0.der().clone()).unwrap();
        WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build().unwrap()
    });
    let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
    Arc::new(server.with_client_cert_verifier(verifier).with_cert_resolver(Arc::new(identity)))
}

fn server(identity: &Identity, clients: Option<&Ca>) -> Arc<ServerConfig> {
    serve((identity.0.der(), &identity.1), &rustls::version::TLS13, clients)
}

/// Runs a handshake in memory. Returns the certificate that the server has seen, or the client's error with its advice.
fn handshake(
    client: &ClientConfig,
    server: &Arc<ServerConfig>,
    host: &'static str,
) -> Result<Option<CertificateDer<'static>>, String> {
    let mut client =
        Connection::from(ClientConnection::new(Arc::new(client.clone()), host.try_into().unwrap()).unwrap());
    let mut server = Connection::from(ServerConnection::new(Arc::clone(server)).unwrap());
    let transfer = |from: &mut Connection, to: &mut Connection| {
        let mut bytes = Vec::new();
        from.write_tls(&mut bytes).unwrap();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            to.read_tls(&mut rest).unwrap();
        }
        to.process_new_packets().map(drop)
    };
    while client.wants_write() {
        // The server's error reaches the client as an alert.
        let _ = transfer(&mut client, &mut server);
        transfer(&mut server, &mut client).map_err(|error| format!("{error}; {}", advice(&error)))?;
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(server.peer_certificates().map(|chain| chain[0].clone()))
}

/// A client's files.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, contents: &str) -> PathBuf {
        let path = self.0.path().join(name);
        fs::write(&path, contents).unwrap();
        path
    }

    fn tls(&self, ca: Option<&Identity>, client: Option<&Identity>) -> Tls {
        let pair =
            |own: &Identity| (self.write("cert", &own.0.pem()), self.write("key", &own.1.serialize_pem()));
        Tls { ca: ca.map(|ca| self.write("ca", &ca.0.pem())), identity: client.map(pair) }
    }
}

fn accepts(mode: Mode, ca: Option<&Identity>, identity: &Identity, host: &'static str) -> bool {
    let files = Files::new();
    handshake(&client_config(mode, &files.tls(ca, None)).unwrap(), &server(identity, None), host).is_ok()
}

/// The findings of `work` that are not fine.
async fn warnings_of(work: impl FnOnce()) -> Vec<String> {
    let ((), findings) = warnings::examine(async { work() }).await;
    findings.iter().filter(|found| found.severity != Severity::Fine).map(ToString::to_string).collect()
}

#[track_caller]
fn assert_say(texts: &[String], words: &[&str]) {
    assert_eq!(texts.len(), words.len(), "{texts:?}");
    assert!(texts.iter().zip(words).all(|(text, words)| text.contains(words)), "{texts:?} lack {words:?}");
}

#[test]
fn each_mode_verifies_what_it_promises() {
    let (ca, other) = (Ca::new("ca"), Ca::new("other").0);
    let (server, ca) = (ca.issue(&for_db()), ca.0);
    // The four cases are: the right CA and name; the right CA and another name; another CA; no CA.
    for (mode, expected) in [
        (Mode::VerifyFull, [true, false, false, false]),
        (Mode::VerifyCa, [true, true, false, false]),
        (Mode::Prefer, [true, true, false, true]),
        (Mode::NoVerify, [true; 4]),
    ] {
        let cases = [(Some(&ca), "db"), (Some(&ca), "127.0.0.1"), (Some(&other), "db"), (None, "db")];
        assert_eq!(cases.map(|(ca, host)| accepts(mode, ca, &server, host)), expected, "{mode:?}");
    }
}

#[test]
fn a_self_signed_certificate_is_its_own_ca() {
    for params in [marked_as_ca("db", &[]), marked_as_ca("dbx", &["db"])] {
        let server = self_signed(&params);
        assert!(accepts(Mode::VerifyFull, Some(&server), &server, "db"));
        assert!(accepts(Mode::VerifyCa, Some(&server), &server, "dbx"));
        for host in ["dbx", "d"] {
            assert!(!accepts(Mode::VerifyFull, Some(&server), &server, host), "{host}");
        }
        assert!(!accepts(Mode::VerifyCa, Some(&server), &self_signed(&params), "db"), "another key");
        let copied = Identity(server.0.clone(), KeyPair::generate().unwrap());
        assert!(!accepts(Mode::VerifyCa, Some(&server), &copied, "db"), "the certificate without its key");
    }
    let mut expired = marked_as_ca("db", &["db"]);
    expired.not_after = date_time_ymd(2001, 1, 1);
    let expired = self_signed(&expired);
    assert!(!accepts(Mode::VerifyCa, Some(&expired), &expired, "db"));
}

#[tokio::test]
async fn each_connection_uses_the_current_pair_or_the_last_that_matched() {
    let (ca, files) = (Ca::new("ca"), Files::new());
    let [old, new] = [(); 2].map(|()| ca.issue(&for_db()));
    let server = server(&old, Some(&ca));
    let warnings = warnings_of(|| {
        let setup = Setup::load(Mode::VerifyFull, &files.tls(Some(&ca.0), Some(&old))).unwrap();
        let client = setup.config();
        let assert_uses = |own: &Identity| {
            assert_eq!(handshake(&client, &server, "db").unwrap().as_ref(), Some(own.0.der()));
            assert_eq!(setup.contents().identity.unwrap()[0], own.0.pem().as_bytes());
        };
        assert_uses(&old);
        files.write("cert", &new.0.pem());
        assert_uses(&old);
        let key = files.write("key", &new.1.serialize_pem());
        assert_uses(&new);
        fs::remove_file(key).unwrap();
        assert_uses(&new);
    });
    assert_say(&warnings.await, &["not the key of the first certificate", "No such file"]);
}

#[test]
fn each_connection_trusts_the_current_cas() {
    let ([old, new], files) = (["old", "new"].map(Ca::new), Files::new());
    let servers = [&old, &new].map(|ca| server(&ca.issue(&for_db()), None));
    let client = client_config(Mode::VerifyFull, &files.tls(Some(&old.0), None)).unwrap();
    let (old, new) = (old.0.0.pem(), new.0.0.pem());
    for (bundle, expected) in [
        (&*old, [true, false]),
        (&(old.clone() + &new), [true, true]),
        (&old[..99], [true, true]),
        (&new, [false, true]),
    ] {
        files.write("ca", bundle);
        assert_eq!(servers.each_ref().map(|server| handshake(&client, server, "db").is_ok()), expected);
    }
}

#[test]
fn an_error_names_the_fault() {
    let (ca, other, files) = (Ca::new("ca"), Ca::new("other"), Files::new());
    let good = || ca.issue(&for_db());
    let expired = || ca.issue(&valid(for_db(), [-2, -1]));
    for (own, client, words) in [
        (expired(), Some(good()), "the server's certificate, or one in its chain, has expired"),
        (ca.issue(&valid(for_db(), [1, 2])), Some(good()), "the server's certificate is not valid yet"),
        (ca.issue(&CertificateParams::new(["x".to_owned()]).unwrap()), Some(good()), "is only valid for"),
        (ca.issue(&CertificateParams::default()), Some(good()), "has no subject alternative name"),
        (ca.issue(&marked_as_ca("db", &["db"])), Some(good()), "presents a CA certificate"),
        (other.issue(&for_db()), Some(good()), "the server's CA is unknown"),
        (good(), None, "requires a client certificate"),
        (good(), Some(expired()), "the client certificate because it has expired"),
        (good(), Some(other.issue(&for_db())), "does not know the CA of the client certificate"),
    ] {
        let client = client_config(Mode::VerifyFull, &files.tls(Some(&ca.0), client.as_ref())).unwrap();
        assert_say(&[handshake(&client, &server(&own, Some(&ca)), "db").unwrap_err()], &[words]);
    }
}

#[test]
fn a_version_1_certificate_encrypts_but_is_not_verified() {
    let (ca, files) = (Ca::new("ca"), Files::new());
    let own = ca.issue(&for_db());
    let mut old = x509_cert::Certificate::from_der(own.0.der()).unwrap();
    (old.tbs_certificate.version, old.tbs_certificate.extensions) = (x509_cert::Version::V1, None);
    old.signature =
        BitString::from_bytes(&ca.0.1.sign(&old.tbs_certificate.to_der().unwrap()).unwrap()).unwrap();
    let old = CertificateDer::from(old.to_der().unwrap());
    for version in rustls::ALL_VERSIONS {
        let connect = |mode, key| {
            let client = client_config(mode, &files.tls(Some(&ca.0), None)).unwrap();
            handshake(&client, &serve((&old, key), version, None), "db")
        };
        connect(Mode::NoVerify, &own.1).unwrap();
        assert_say(&[connect(Mode::NoVerify, &ca.0.1).unwrap_err()], &["BadSignature"]);
        assert_say(&[connect(Mode::VerifyCa, &own.1).unwrap_err()], &["X.509 version 1"]);
    }
}

#[tokio::test]
async fn a_certificate_is_a_warning_only_near_its_end() {
    const DAY: i64 = 24;
    const LONG: [i64; 2] = [-DAY, 900 * DAY];
    const ENDING: [i64; 2] = [-360 * DAY, 5 * DAY];
    for ([of_ca, of_server, of_client], expected) in [
        ([LONG, [-60 * DAY, 29 * DAY], [-16, 8]], &[][..]),
        ([LONG, LONG, [-22, 2]], &["cert` expires soon"]),
        ([LONG, ENDING, LONG], &["the server `db` expires soon"]),
        ([ENDING, LONG, LONG], &["ca` expires soon"]),
        ([[-2, -1], LONG, [1, 2]], &["cert` is not valid before", "ca` has expired"]),
    ] {
        let (ca, files) = (Ca::of(valid(marked_as_ca("ca", &[]), of_ca)), Files::new());
        let tls = files.tls(Some(&ca.0), Some(&ca.issue(&valid(for_db(), of_client))));
        let unused = Ca::of(valid(marked_as_ca("unused", &[]), [-2, -1]));
        files.write("ca", &(unused.0.0.pem() + &ca.0.0.pem()));
        let server = server(&ca.issue(&valid(for_db(), of_server)), None);
        let connect =
            || drop(handshake(&client_config(Mode::VerifyFull, &tls).unwrap(), &server, "db").unwrap());
        assert_say(&warnings_of(connect).await, expected);
    }
}

#[tokio::test]
async fn an_expired_client_certificate_explains_a_failed_connection() {
    let (ca, files) = (Ca::new("ca"), Files::new());
    let tls = files.tls(None, Some(&ca.issue(&valid(for_db(), [-2, -1]))));
    let opening = warnings::explain(async {
        Setup::load(Mode::NoVerify, &tls)?.contents();
        Err::<(), _>(Error::new(ErrorKind::Unavailable, "connect", "connection reset"))
    });
    assert_say(&[opening.await.unwrap_err().to_string()], &["cert` has expired: it was valid until"]);
}

#[tokio::test]
async fn accepting_what_the_native_client_rejects_is_a_warning() {
    let (ca, other, files) = (Ca::new("ca"), Ca::new("other"), Files::new());
    let native = files.write("native", &ca.0.0.pem());
    for (mode, issuer, is_accepted, expected) in [
        (Mode::VerifyFull, &ca, true, &[][..]),
        (Mode::VerifyFull, &other, false, &[]),
        (Mode::Prefer, &ca, true, &[]),
        (Mode::Prefer, &other, true, &["the CAs of NATIVE reject it"]),
    ] {
        let warnings = warnings_of(|| {
            let mut setup = Setup::load(mode, &Tls::default()).unwrap();
            setup.add_native_ca(&native, "NATIVE").unwrap();
            assert_eq!(
                handshake(&setup.config(), &server(&issuer.issue(&for_db()), None), "db").is_ok(),
                is_accepted
            );
        });
        assert_say(&warnings.await, expected);
    }
}

#[test]
fn only_an_ip_address_may_have_the_certificate_of_another_host() {
    let (ca, files) = (Ca::new("ca"), Files::new());
    let server = server(&ca.issue(&for_db()), None);
    for (announcer, host, expected) in
        [("db", "127.0.0.1", true), ("db", "x", false), ("x", "127.0.0.1", false)]
    {
        let mut setup = Setup::load(Mode::VerifyFull, &files.tls(Some(&ca.0), None)).unwrap();
        setup.accept_names([announcer]);
        assert_eq!(handshake(&setup.config(), &server, host).is_ok(), expected, "{announcer} {host}");
    }
}

#[tokio::test]
async fn plain_text_is_a_warning_unless_the_server_never_offered_tls() {
    let warnings = warnings_of(|| {
        let (never, broken, later) = <(Fallback, Fallback, Fallback)>::default();
        for _ in 0..2 {
            never.plain(None);
            broken.plain(Some("at first".into()));
        }
        later.encrypted();
        later.plain(None);
        later.plain(Some("later".into()));
        assert_eq!((never.finding(), later.finding()), (None, None));
        assert_say(&[broken.finding().unwrap().message], &["TLS failed (at first)"]);
    });
    assert_say(&warnings.await, &["no longer offers TLS", "TLS failed (later)"]);
}

#[test]
fn certificate_files_are_read_like_other_text_up_to_their_limit() {
    let (ca, files) = (Ca::new("ca"), Files::new());
    let (server, pem) = (server(&ca.issue(&for_db()), None), ca.0.0.pem());
    let tls = Tls { ca: Some(files.write("ca", "")), identity: None };
    let load = |bytes: &[u8]| {
        fs::write(tls.ca.as_ref().unwrap(), bytes).unwrap();
        client_config(Mode::VerifyFull, &tls)
    };
    let marked = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let longest = pem.clone() + &"\n".repeat((4 << 20) - pem.len());
    for bytes in [marked.as_bytes(), &utf16[..], longest.as_bytes(), &ca.0.0.der()[..]] {
        handshake(&load(bytes).unwrap(), &server, "db").unwrap();
    }
    assert_say(&[load((longest + "\n").as_bytes()).unwrap_err().to_string()], &["limit of 4 MiB"]);
}
