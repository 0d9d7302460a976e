//! HTTPS, and replacing the certificate of a running service.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use leasehold_server::Tls;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::raw::{INFO, connect, expect, expect_close};
use super::{await_log, record_log};
use crate::world::{Service, within};

/// A self-signed certificate for `localhost`, and its key.
pub(super) struct Pair {
    pub(super) files: Tls,
}

impl Pair {
    pub(super) fn new(directory: &Path, name: &str) -> Self {
        let files = files(directory, name);
        let made = rcgen::generate_simple_self_signed(["localhost".into()]).unwrap();
        fs::write(&files.certificate, made.cert.pem()).unwrap();
        fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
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
