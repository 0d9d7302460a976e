//! Orders that end before they reach the database.

use leasehold::testing::{Fault, TestEngine};
use tokio::time::Instant;

use super::*;

async fn status_of_order(engine: &TestEngine) -> StatusCode {
    let pool = PgPool::connect_lazy_with(PgConnectOptions::new());
    pool.close().await;
    let shop = Shop { locks: engine.connect().await.unwrap(), pool };
    order(State(shop), Path("kettle".into())).await.into_response().status()
}

#[tokio::test(start_paused = true)]
async fn a_fault_refuses_the_order() -> leasehold::Result<()> {
    let (engine, began) = (TestEngine::new(), Instant::now());
    for (fault, status) in [(Fault::Busy, 503), (Fault::Unreachable, 503), (Fault::Lost, 500)] {
        engine.set("stock/kettle", fault)?;
        assert_eq!(status_of_order(&engine).await, status);
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_order_gives_up_behind_a_slow_holder() -> leasehold::Result<()> {
    let (engine, began) = (TestEngine::new(), Instant::now());
    let holder = engine.connect().ttl(WAIT / 3).await?.mutex("stock/kettle")?.lock().await?;
    assert_eq!(status_of_order(&engine).await, 503);
    assert_eq!(began.elapsed().as_secs(), WAIT.as_secs());
    holder.release().await
}

#[tokio::test(start_paused = true)]
async fn an_outage_ends_a_hold_within_its_ttl() -> leasehold::Result<()> {
    let (engine, began) = (TestEngine::new(), Instant::now());
    let holder = engine.connect().await?.mutex("stock/kettle")?.lock().await?;
    engine.set_reachable(false);
    holder.lost().await;
    assert_eq!(began.elapsed().as_secs(), 29);
    Ok(())
}
