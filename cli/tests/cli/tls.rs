//! What the command says about TLS, beyond the errors that the engines' tests cover.

use std::fs;

use leasehold_testkit::postgres::Postgres;

use crate::support::World;

#[test]
#[ignore = "needs postgres"]
fn postgres_shows_its_certificates_to_the_doctor_and_plain_text_is_never_silent() {
    let (server, world) = (Postgres::builder().tls().start().unwrap(), World::new());
    let report = world.ran(&["doctor", "--engine", &server.url()]).out;
    let report = report.split_whitespace().collect::<Vec<_>>().join(" ");
    for words in ["the certificate of the server `127.0.0.1` is valid until", "the CA certificate in"] {
        assert!(report.contains(words), "{report}");
    }

    let url = format!("postgres://leasehold@{}/postgres", server.addr());
    let mut held = world.fifo("held");
    let mut holder = world.run(&["--engine", &url, "--ttl", "9s", "job"], "echo yes >held; exec sleep 600");
    held.line();
    let access = server.sql("SHOW hba_file").unwrap();
    fs::write(&access, format!("hostssl all all all reject\n{}", fs::read_to_string(&access).unwrap()))
        .unwrap();
    server.stop().unwrap();
    server.restart().unwrap();
    holder.says("so the connection is not encrypted");

    let first = world.ran(&["run", "--engine", &url, "other", "--", "true"]);
    assert_eq!((first.code(), first.err.matches("not encrypted").count()), (0, 1), "{first:?}");
}
