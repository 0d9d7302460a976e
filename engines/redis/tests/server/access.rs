//! The ways to connect: with TLS, over a Unix socket, as an ACL user, and to a numbered database.

use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

#[tokio::test]
async fn locks_work_over_encrypted_connections() {
    let server = Server::builder().tls().unwrap().start().unwrap();
    let certificates = server.certificates().unwrap();
    let (ca, (cert, key)) = (certificates.authority(), certificates.client());
    let url = format!("{}?ca={}", server.url(), ca.display());
    works(&url).await;
    // The certificate is also valid for the server's host name.
    works(&url.replace("127.0.0.1", "localhost")).await;
    server.ask("CONFIG SET tls-auth-clients yes");
    works(&format!("{url}&cert={}&key={}", cert.display(), key.display())).await;
}

/// The certificate is what `openssl req -x509` creates: self-signed, and marked as a CA.
#[tokio::test]
async fn each_tls_mode_verifies_what_it_documents() {
    let server = Server::builder().self_signed_tls().unwrap().start().unwrap();
    let ca = server.certificates().unwrap().authority().display().to_string();
    // The certificate names `localhost`, and not the IP address.
    let (by_ip, by_name) = (server.url(), server.url().replace("127.0.0.1", "localhost"));
    for (url, warnings) in [
        (format!("{by_name}?ca={ca}"), 0),
        (format!("{by_ip}?sslmode=verify-ca&ca={ca}"), 0),
        (format!("{by_ip}/#insecure"), 1),
        (format!("redis://{}?sslmode=no-verify", server.addr()), 1),
    ] {
        works(&url).await;
        assert_eq!(leasehold_core::Engine::info(&open(&url).await).warnings.len(), warnings, "{url}");
    }
    for (url, remedy) in [
        (format!("{by_ip}?ca={ca}"), "`sslmode=verify-ca&ca=FILE`"),
        (format!("{by_name}?sslmode=require"), "`sslmode=no-verify`"),
        (format!("{by_name}?sslmode=verify-ca"), "`ca=FILE`"),
    ] {
        let error = try_open(&url).await.unwrap_err();
        assert_eq!(error.kind(), leasehold_core::ErrorKind::InvalidInput, "{url}: {error}");
        assert!(error.to_string().contains(remedy), "{url}: {error}");
    }
}

#[tokio::test]
async fn locks_work_over_a_unix_socket() {
    let server =
        Server::builder().user("default", "off").user("me", "on >secret ~* &* +@all").start().unwrap();
    works(&format!("redis+unix:{}?user=me&password=secret&db=3", server.socket().display())).await;
}

#[tokio::test]
async fn locks_work_with_a_password() {
    let server = Server::builder().password("secret").start().unwrap();
    works(&format!("redis://:secret@{}", server.addr())).await;
    works(&format!("redis://default:secret@{}", server.addr())).await;
    works(&format!("redis+unix:{}?password=secret", server.socket().display())).await;
}

#[tokio::test]
async fn locks_work_with_the_minimal_acl() {
    let rights = format!("on >s#cret {}", rights("~lock:*"));
    let server = Server::builder().user("locks", &rights).start().unwrap();
    let url = format!("redis://locks:s%23cret@{}", server.addr());
    works(&url).await;
    assert_eq!(leasehold_core::Engine::info(&open(&url).await).warnings, [""; 0]);
    works(&format!("{url}/3")).await;
    // Locks also work without `INFO`, which only the checks of the server need.
    server.ask("ACL SETUSER locks -info");
    works(&url).await;
    let engine = open(&url).await;
    let warnings = &leasehold_core::Engine::info(&engine).warnings;
    assert!(warnings.iter().any(|warning| warning.contains("`INFO`")), "{warnings:?}");
}

/// A user without `CLIENT KILL` gets a warning, but can still reconnect.
#[tokio::test]
async fn a_user_without_client_kill_is_warned_and_reconnects() {
    let server = Server::builder().user("locks", "on >secret ~* &* +@all -@dangerous").start().unwrap();
    let engine = open(&format!("redis://locks:secret@{}", server.addr())).await;
    let warnings = &leasehold_core::Engine::info(&engine).warnings;
    assert!(warnings.iter().any(|warning| warning.contains("`CLIENT KILL`")), "{warnings:?}");
    let held = token(&engine.join_one(claim("r", 1)).await);
    server.ask("CLIENT KILL USER locks");
    until("it is connected again", async || engine.try_refresh(&key("r", 1), LONG).await.is_ok()).await;
    assert_eq!(token(&engine.look(&key("r", 1)).await), held);
}

#[tokio::test]
async fn databases_have_separate_locks() {
    let server = Server::start().unwrap();
    let ours = open(&format!("{}/3", server.url())).await;
    let theirs = open(&server.url()).await;
    token(&ours.join_one(claim("r", 1)).await);
    token(&theirs.join_one(claim("r", 2)).await);
    ours.release(&key("r", 1)).await;
    assert_eq!(server.get("lock:r"), Some(hex(2)));
    works(&format!("{}/15", server.url())).await;
}
