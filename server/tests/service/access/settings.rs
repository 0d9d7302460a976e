//! Settings that are refused at the start.

use std::fs;
use std::time::Duration;

use leasehold_server::{Config, Server, Tls};

use super::TokensFile;
use super::tls::Pair;
use crate::support::Service;

/// Checks the settings without binding an address.
fn check(configure: impl FnOnce(&mut Config)) -> leasehold::Result<()> {
    let mut config = Config::default();
    configure(&mut config);
    config.check()
}

#[test]
fn listening_beyond_loopback_needs_tokens_and_tls() {
    let file = TokensFile::new();
    file.locker("shop");
    let pair = Pair::new(file.directory.path(), "server");
    let check = |listen: &str, flags: &str| {
        check(|config| {
            config.listen = listen.parse().unwrap();
            config.tokens = flags.contains("tokens").then(|| file.path.clone());
            config.tls = flags.contains("tls").then(|| pair.files.clone());
            config.behind_proxy = flags.contains("proxy");
        })
    };
    for listen in ["127.0.0.1:0", "127.1.2.3:0", "[::1]:0", "[::ffff:127.0.0.1]:0"] {
        check(listen, "").unwrap();
    }
    check("0.0.0.0:0", "tokens tls").unwrap();
    check("0.0.0.0:0", "tokens proxy").unwrap();
    let refused = [("0.0.0.0:0", ""), ("[::]:0", "tls"), ("192.0.2.1:0", "tokens"), ("127.0.0.1:0", "proxy")];
    insta::assert_snapshot!(refused.map(|(listen, flags)| file.message(check(listen, flags))).join("\n"));
}

#[test]
fn limits_that_allow_nothing_are_refused() {
    for (result, flag) in [
        (check(|config| config.limits.max_ttl = Duration::ZERO), "`--max-ttl`"),
        (check(|config| config.limits.polls = 0), "`--max-polls`"),
        (check(|config| config.limits.claims = 0), "`--max-claims`"),
        (check(|config| config.limits.connections = 1), "`--max-connections`"),
        (check(|config| config.limits.read_timeout = Duration::ZERO), "`read_timeout`"),
    ] {
        let message = result.unwrap_err().to_string();
        assert!(message.starts_with(flag) && message.contains("give at least"), "{message}");
    }
}

#[test]
fn a_bad_certificate_or_key_is_refused() {
    let file = TokensFile::new();
    let directory = file.directory.path();
    let [_, b] = ["a", "b"].map(|name| Pair::new(directory, name));
    fs::write(directory.join("cut.key"), &fs::read(b.files.key).unwrap()[..100]).unwrap();
    let pairs = [("a.pem", "b.key"), ("a.key", "a.pem"), ("b.pem", "cut.key"), ("a.pem", "missing.key")];
    let messages = pairs.map(|(certificate, key)| {
        let tls = Tls { certificate: directory.join(certificate), key: directory.join(key) };
        file.message(check(|config| config.tls = Some(tls)))
    });
    insta::assert_snapshot!(messages.join("\n"));
}

#[tokio::test]
async fn bind_reports_bad_settings_before_an_address_in_use() {
    let first = Service::start().await;
    let directory = leasehold_testkit::scratch().unwrap();
    let engine =
        leasehold_server::open(&format!("sqlite:{}/second.db", directory.path().display())).await.unwrap();
    for (behind_proxy, remedy) in [(true, "add `--tokens FILE`"), (false, "give `--listen` another port")] {
        let mut config = Config::default();
        (config.listen, config.behind_proxy) = (first.address, behind_proxy);
        let message = Server::bind(engine.clone(), config).await.err().unwrap().to_string();
        assert!(message.contains(remedy), "{message}");
    }
}
