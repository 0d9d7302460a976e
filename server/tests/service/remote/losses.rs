//! A release reports a missing claim as lost, unless a copy of the same request may have removed it.

use leasehold::{ClaimRef, ErrorKind, Manner};
use leasehold_core::Leave;
use leasehold_testkit::mock::{HttpMock, forward};

use super::{assert_says, connect, lock};
use crate::support::{Service, within};

#[tokio::test]
async fn releasing_an_evicted_claim_reports_a_loss() {
    let service = Service::start().await;
    let (holder, operator) = (connect(service.address).await, connect(service.address).await);
    let guard = lock(&holder, "m").await;
    let claim = ClaimRef { name: guard.name().clone(), id: guard.id() };
    operator.engine().leave(&[Leave { claim, manner: Manner::Evict }]).await.remove(0).unwrap();
    assert_says(&within(guard.release()).await.unwrap_err(), ErrorKind::Lost, "no longer has the lock");
}

#[tokio::test]
async fn release_repeated_by_a_proxy_reports_no_loss() {
    let service = Service::start().await;
    let address = service.address;
    let proxy = HttpMock::start_async(move |request| async move {
        if request.uri().path() == "/v1/batch/leave" {
            forward(address, request.clone()).await.ok()?;
        }
        forward(address, request).await.ok()
    });
    within(lock(&connect(proxy.addr()).await, "m").await.release()).await.unwrap();
}

#[tokio::test]
async fn release_retried_after_a_lost_reply_reports_no_loss() {
    let service = Service::start().await;
    let address = service.address;
    let first = HttpMock::start_async(move |request| async move {
        let is_release = request.uri().path() == "/v1/batch/leave";
        forward(address, request).await.ok().filter(|_| !is_release)
    });
    let client = connect(format!("{},{address}", first.addr())).await;
    within(lock(&client, "m").await.release()).await.unwrap();
}
