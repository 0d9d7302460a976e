//! Replicas whose configuration moves a route from one engine to another.

use std::path::Path;

use leasehold_testkit::etcd::Etcd;
use serde_json::json;

use crate::replicas::leases_of_several_minutes;
use crate::support::Service;

async fn moving(directory: &Path, phase: &str, new: &str) -> Service {
    let file = directory.join("leasehold.toml");
    let text = format!(
        "engines.old.url = 'sqlite:old.db'\nengines.new.url = '{new}'\n\
         [[routes]]\npattern = '**'\nengine = 'old'\nmove = {{ phase = '{phase}', engine = 'new' }}\n"
    );
    std::fs::write(&file, text).unwrap();
    Service::on(&format!("config:{}", file.display()), |_| {}).await
}

#[tokio::test]
async fn a_replica_learns_of_the_cut_over_before_it_renews() {
    let directory = leasehold_testkit::scratch().unwrap();
    let early = moving(directory.path(), "new", "sqlite:new.db").await;
    let cutting = moving(directory.path(), "new", "sqlite:new.db").await;
    let held = cutting.http.hold("m").await;
    early.http.renew("m", &held).await.expect(200);
}

#[tokio::test]
async fn ttls_share_sessions_if_either_engine_has_them() {
    let (directory, etcd) = (leasehold_testkit::scratch().unwrap(), Etcd::start().unwrap());
    let service = moving(directory.path(), "both", &etcd.url()).await;
    for seconds in 301..=303 {
        service.http.wait_for(json!({"name": format!("m{seconds}"), "ttl_ms": seconds * 1000})).await;
    }
    // The three locks share one etcd lease. The other lease is for the announcement of the routes, which must outlast the locks.
    assert_eq!(leases_of_several_minutes(&etcd), 2);
}
