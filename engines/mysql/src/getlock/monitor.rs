//! The liveness monitor, which detects that a session with locks has ended. The driver reads from a connection only
//! while it awaits a response, so an idle connection would not notice.

use std::sync::Weak;
use std::time::Duration;

use leasehold_core::kit::session_lock::{Session, Sessions};

use crate::getlock::server::GetLockServer;

/// How often idle sessions with locks send a heartbeat. No server restarts this quickly, so holders learn of a crash before
/// the restarted server can grant their locks again.
const PERIOD: Duration = Duration::from_millis(100);

/// Sends the heartbeats. Dropping the engine aborts this task.
pub(super) async fn run(weak: Weak<Sessions<GetLockServer>>) {
    while let Some(sessions) = weak.upgrade() {
        let (env, runtime) = (sessions.server().env.clone(), &sessions.server().runtime);
        for session in sessions.all() {
            if session.is_idle_holder() && env.now().since(session.heard()) >= PERIOD / 2 {
                runtime.spawn(async move { session.heartbeat().await });
            }
        }
        drop(sessions);
        env.clock.sleep_until(env.now() + PERIOD).await;
    }
}
