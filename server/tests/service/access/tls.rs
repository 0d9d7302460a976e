//! HTTPS, and replacing the certificate of a running service.

use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use leasehold_server::Tls;
use rustls::pki_types::UnixTime;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::raw::{INFO, connect, expect, expect_close};
use super::{await_log, logged, record_log};
use crate::support::{Service, eventually, within};

/// A self-signed certificate for `localhost`, and its key.
pub(super) struct Pair {
    pub(super) files: Tls,
}

impl Pair {
    pub(super) fn new(directory: &Path, name: &str) -> Self {
        Self::valid(directory, name, -3600..3600)
    }

    /// A pair whose certificate is valid during this range of seconds, relative to now.
    fn valid(directory: &Path, name: &str, seconds: Range<i64>) -> Self {
        let (files, key) = (files(directory, name), rcgen::KeyPair::generate().unwrap());
        let time = |offset| {
            let unix = UnixTime::now().as_secs().saturating_add_signed(offset);
            rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(unix)
        };
        let mut params = rcgen::CertificateParams::new(["localhost".into()]).unwrap();
        (params.not_before, params.not_after) = (time(seconds.start), time(seconds.end));
        fs::write(&files.certificate, params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(&files.key, key.serialize_pem()).unwrap();
        Self { files }
    }

    /// Connects as a client that trusts only this certificate.
    async fn connect(&self, service: &Service) -> io::Result<TlsStream<TcpStream>> {
        let trusted = leasehold_core::tls::Tls { ca: Some(self.files.certificate.clone()), identity: None };
        let connector = TlsConnector::from(Arc::new(leasehold_core::tls::settings(Some(&trusted)).unwrap()));
        within(connector.connect("localhost".try_into().unwrap(), connect(service, ""))).await
    }
}

fn files(directory: &Path, name: &str) -> Tls {
    Tls { certificate: directory.join(format!("{name}.pem")), key: directory.join(format!("{name}.key")) }
}

fn swap_link(target: &Path, link: &Path) {
    let new = link.with_extension("new");
    symlink(target, &new).unwrap();
    fs::rename(new, link).unwrap();
}

async fn get_info(stream: &mut TlsStream<TcpStream>) {
    stream.write_all(INFO.as_bytes()).await.unwrap();
    expect(stream, 200).await;
}

#[tokio::test]
async fn the_certificate_is_reloaded_once_its_key_matches() {
    let directory = leasehold_testkit::scratch().unwrap();
    let [old, new] = ["old", "new"].map(|name| Pair::new(directory.path(), name));
    let live = files(directory.path(), "live");
    swap_link(&old.files.certificate, &live.certificate);
    swap_link(&old.files.key, &live.key);
    let service = Service::with(|config| {
        config.tls = Some(live.clone());
        record_log(config);
    })
    .await;
    assert!(new.connect(&service).await.is_err());

    swap_link(&new.files.certificate, &live.certificate);
    await_log("does not match").await;
    let mut open = old.connect(&service).await.unwrap();
    get_info(&mut open).await;

    swap_link(&new.files.key, &live.key);
    await_log("reloaded the certificate").await;
    get_info(&mut new.connect(&service).await.unwrap()).await;
    get_info(&mut open).await;
}

#[tokio::test]
async fn new_certificate_replaces_a_valid_one_only_when_valid() {
    let directory = leasehold_testkit::scratch().unwrap();
    let live = directory.path().join("live");
    let install = |name: &str, seconds| {
        let path = directory.path().join(name);
        fs::create_dir(&path).unwrap();
        let pair = Pair::valid(&path, "server", seconds);
        swap_link(&path, &live);
        pair
    };
    install("expired at the start", -7200..-3600);
    let service = Service::with(|config| {
        config.tls = Some(files(&live, "server"));
        record_log(config);
    })
    .await;
    await_log("clients cannot use the certificate").await;
    let valid = install("valid", -3600..3600);
    await_log("reloaded the certificate").await;

    for (cause, seconds) in [("expired at", -7200..-3600), ("is not valid before", 3600..7200)] {
        install(cause, seconds);
        await_log(&format!("from before: the certificate in `--tls-cert` {cause}")).await;
        get_info(&mut valid.connect(&service).await.unwrap()).await;
    }
    let early = install("early", 2..3600);
    eventually(async || (logged("reloaded the certificate") == 2).then_some(())).await;
    get_info(&mut early.connect(&service).await.unwrap()).await;
}

#[tokio::test]
async fn plain_http_gets_advice_and_a_slow_handshake_times_out() {
    let directory = leasehold_testkit::scratch().unwrap();
    let service = Service::with(|config| {
        config.tls = Some(Pair::new(directory.path(), "server").files);
        config.limits.read_timeout = Duration::from_millis(100);
    })
    .await;
    assert!(expect(&mut connect(&service, INFO), 400).await.contains("use `https://`"));
    expect_close(&mut connect(&service, "\x16\x03\x01")).await;
}
