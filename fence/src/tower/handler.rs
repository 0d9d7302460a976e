//! Runs one request's handler inside the fence.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::Request;
use leasehold_core::Clock;
use leasehold_core::clock::BootClock;
use leasehold_core::kit::detach::detach_on_drop;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tower_service::Service;

use super::body::make_interruptible;
use super::refusal::Refusal;
use crate::{Memory, Sequencer};

/// The default grace period of a handler whose request body cannot be interrupted.
const GRACE: Duration = Duration::from_secs(5);

/// Enters the fence, and stays inside until the service has answered, even if this future is dropped.
pub(super) async fn run<S, A>(
    fence: Memory,
    who: Sequencer,
    grace: Option<Duration>,
    mut service: S,
    mut request: Request<A>,
) -> Result<Result<S::Response, S::Error>, Refusal>
where
    S: Service<Request<A>, Response: Send + 'static, Error: Send + 'static, Future: Send> + Send + 'static,
    A: Send + 'static,
{
    let inside = tokio::select! {
        biased;
        stale = fence.overtaken(&who) => Err(who.refused(stale)),
        entered = fence.enter(&who) => entered,
    };
    let inside = inside.map_err(Refusal::Stale)?;
    request.extensions_mut().insert(who.clone());

    // The sender is dropped unused if the caller stops waiting for the response.
    let (answered, abandoned) = oneshot::channel();
    let interrupted = Arc::new(OnceLock::new());
    let interruptible = make_interruptible(request.body_mut(), {
        let (fence, who, interrupted) = (fence.clone(), who.clone(), Arc::clone(&interrupted));
        async move {
            tokio::select! {
                biased;
                stale = fence.overtaken(&who) => { interrupted.get_or_init(|| stale); }
                Err(_) = abandoned => {}
            }
        }
    });
    let grace = grace.unwrap_or(if interruptible { Duration::MAX } else { GRACE });

    let handler = async move {
        let _inside = inside;
        let response = pin!(service.call(request));
        let grace_over = async {
            let stale = fence.overtaken(&who).await;
            if grace == Duration::MAX || Handle::try_current().is_err() {
                std::future::pending::<()>().await;
            }
            BootClock.sleep_until(BootClock.now() + grace).await;
            stale
        };
        tokio::select! {
            biased;
            response = response => interrupted.get().map_or(Ok(response), |&stale| Err(who.refused(stale))),
            stale = grace_over => Err(who.refused(stale)),
        }
    };
    let response = match Handle::try_current() {
        Ok(runtime) => detach_on_drop(&runtime, handler).await,
        Err(_) => handler.await,
    };
    _ = answered.send(());
    response.map_err(Refusal::Interrupted)
}
