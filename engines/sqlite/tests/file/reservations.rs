//! A reservation outlasts the process that has made it.

use leasehold_core::claim::RESERVATION_MARK;
use leasehold_core::{Claim, Meta};

use crate::common::*;

#[tokio::test]
async fn only_a_reservation_that_is_held_outlasts_its_process() {
    let rig = Rig::new();
    let meta = Meta { payload: Some(RESERVATION_MARK.into()), ..Meta::default() };
    let reservation = |name, id| Claim { meta: meta.clone(), ..claim(name, id) };
    let maker = rig.open().await;
    token(&maker.join_one(reservation("at once", 1)).await);
    token(&maker.join_one(claim("after a wait", 2)).await);
    for id in [3, 4] {
        ahead(&maker.join_one(reservation("after a wait", id)).await);
    }
    maker.release(&key("after a wait", 2)).await;
    drop(maker);

    let other = rig.open().await;
    for (name, id) in [("at once", 5), ("after a wait", 6)] {
        assert_eq!(ahead(&other.join_one(claim(name, id)).await), 1, "{name}");
    }
}
