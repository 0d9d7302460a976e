//! The service while its engine refuses it.

use leasehold_testkit::postgres::Postgres;
use nix::sys::signal::Signal;
use serde_json::json;

use super::{Service, eventually};
use crate::support::World;

#[test]
#[ignore = "needs postgres"]
fn a_refused_login_is_an_outage_that_is_logged_once() {
    let (world, server) = (World::new(), Postgres::start().unwrap());
    server.sql("create role app login superuser").unwrap();
    let service = Service::start(&world, &["--engine", &server.url_of("app")]);
    let hold = service.hold("m");
    server.sql("alter role app nologin").unwrap();
    server.sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'").unwrap();
    eventually(|| {
        let (status, problem) = service.post("renew", &hold);
        let is_refused =
            problem["detail"].as_str().is_some_and(|detail| detail.contains("refused the login"));
        assert!(!is_refused || status == 503, "{problem}");
        is_refused
    });
    assert_eq!(service.post("acquire", &json!({"name": "other"})).0, 503);
    server.sql("alter role app login").unwrap();
    eventually(|| service.post("renew", &hold).0 == 200);
    let log = service.stop(Signal::SIGTERM).err;
    assert_eq!(
        ["the engine has failed", "reachable again"].map(|words| log.matches(words).count()),
        [1, 1],
        "{log}"
    );
}
